//! Tests backup uploads against a real S3-compatible server (versitygw).
#![allow(clippy::unwrap_used, reason = "a failed test may panic")]
#![allow(
    clippy::disallowed_methods,
    clippy::cast_possible_truncation,
    reason = "tests write their own temporary files, with arbitrary bytes"
)]

mod storage {
    mod real {
        use std::io::{Read, Write};
        use std::net::{TcpListener, TcpStream};
        use std::path::{Path, PathBuf};
        use std::process::{Child, Command, Output, Stdio};
        use std::time::{Duration, Instant};

        use machine_config::BackupStore;
        use machine_pki::Secret;
        use machine_plan::backup::{Sending, Store, name};

        const START: Duration = Duration::from_secs(60);
        const NOON: i64 = 1_800_000_000;

        /// A dedicated S3 server on loopback, with one bucket.
        struct Server {
            child: Child,
            port: u16,
            folder: tempfile::TempDir,
        }

        impl Server {
            fn start() -> Self {
                let folder = tempfile::tempdir().unwrap();
                std::fs::create_dir_all(folder.path().join("files/backups")).unwrap();
                let free = TcpListener::bind("127.0.0.1:0").unwrap();
                let port = free.local_addr().unwrap().port();
                drop(free);
                let log = std::fs::File::create(folder.path().join("log")).unwrap();
                let child = Command::new("versitygw")
                    .env("ROOT_ACCESS_KEY", "rack")
                    .env("ROOT_SECRET_KEY", "a secret/with+odd=letters")
                    .args(["--port", &format!("127.0.0.1:{port}"), "posix"])
                    .arg(folder.path().join("files"))
                    .stdin(Stdio::null())
                    .stdout(log.try_clone().unwrap())
                    .stderr(log)
                    .spawn()
                    .expect("cannot start versitygw: run these tests with `just storage`");
                let begun = Instant::now();
                while TcpStream::connect(("127.0.0.1", port)).is_err() {
                    assert!(begun.elapsed() < START, "timed out waiting for versitygw to listen");
                    std::thread::sleep(Duration::from_millis(20));
                }
                Self {
                    child,
                    port,
                    folder,
                }
            }

            fn store(&self) -> Store {
                Store {
                    place: BackupStore {
                        endpoint: format!("http://127.0.0.1:{}", self.port),
                        region: "us-east-1".to_owned(),
                        bucket: "backups".to_owned(),
                        prefix: "racks/demo-0123abcd/".to_owned(),
                        path_style: true,
                        keep: 2,
                        recipients: Vec::new(),
                    },
                    access_key: "rack".to_owned(),
                    secret_key: Secret::new("a secret/with+odd=letters".to_owned()),
                    trusted: Vec::new(),
                    proxy: None,
                }
            }

            fn at(&self, path: &str) -> PathBuf {
                let bucket = self.folder.path().join("files/backups");
                bucket.join("racks/demo-0123abcd").join(path)
            }

            fn names(&self) -> Vec<String> {
                let files = std::fs::read_dir(self.at("")).into_iter().flatten();
                let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
                let mut names: Vec<_> = names.collect();
                names.sort();
                names
            }
        }

        impl Drop for Server {
            fn drop(&mut self) {
                let _ = self.child.kill();
                let _ = self.child.wait();
            }
        }

        /// Returns the path of the uploader binary, which is in the parent of this test binary's
        /// directory.
        fn program() -> PathBuf {
            let own = std::env::current_exe().unwrap();
            own.ancestors().nth(2).unwrap().join("machined-offsite")
        }

        fn send(store: Store, name: &str, file: &Path) -> Output {
            let sending = Sending {
                store,
                name: name.to_owned(),
                path: file.display().to_string(),
                seconds: 100,
            };
            let mut child = Command::new(program())
                .env_clear()
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap();
            let told = serde_json::to_vec(&sending).unwrap();
            child.stdin.take().unwrap().write_all(&told).unwrap();
            child.wait_with_output().unwrap()
        }

        fn sent(store: Store, name: &str, file: &Path) {
            let output = send(store, name, file);
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success() && said.is_empty(), "{said}");
        }

        fn refused(store: Store, name: &str, file: &Path) -> String {
            let output = send(store, name, file);
            assert!(!output.status.success());
            let said = String::from_utf8(output.stderr).unwrap();
            assert_eq!(said.lines().count(), 1, "{said}");
            assert!(!said.contains("odd=letters"), "{said}");
            said
        }

        #[test]
        fn copies_arrive_whole_the_oldest_go_and_others_stay() {
            let server = Server::start();
            let file = server.folder.path().join("copy");
            // The file is larger than two parts of a multipart upload.
            let data: Vec<u8> = (0..40_000_000u32).map(|i| (i / 251) as u8).collect();
            std::fs::write(&file, &data).unwrap();
            let names = [0, 1, 2].map(|day| name(NOON + day * 86_400, "cp1"));
            sent(server.store(), &names[0], &file);
            assert_eq!(
                std::fs::read(server.at(&format!("{}.db", names[0]))).unwrap(),
                data
            );
            std::fs::write(server.at("notes.db"), "mine").unwrap();
            std::fs::write(&file, "short").unwrap();
            sent(server.store(), &names[1], &file);
            sent(server.store(), &names[2], &file);
            // Repeat the upload, as happens after a power failure before its success was recorded.
            sent(server.store(), &names[2], &file);
            let [_, second, third] = names.each_ref().map(|name| format!("{name}.db"));
            assert_eq!(server.names(), [second, third, "notes.db".to_owned()]);

            let nobody = Store {
                secret_key: Secret::new("another".to_owned()),
                ..server.store()
            };
            let why = refused(nobody, &names[0], &file);
            assert!(why.contains("SignatureDoesNotMatch"), "{why}");
            let nowhere = Store {
                place: BackupStore {
                    bucket: "missing".to_owned(),
                    ..server.store().place
                },
                ..server.store()
            };
            let why = refused(nowhere, &names[0], &file);
            assert!(why.contains("NoSuchBucket"), "{why}");
            let why = refused(server.store(), "../../x", &file);
            assert!(why.contains("is not a valid etcd backup name"), "{why}");
        }

        #[test]
        fn only_who_has_the_key_reads_an_encrypted_one_and_a_proxy_is_gone_through() {
            let server = Server::start();
            let file = server.folder.path().join("copy");
            std::fs::write(&file, "every Secret").unwrap();
            let keys = [(); 2].map(|()| age::pq::Identity::generate());
            let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
            let by = proxy.local_addr().unwrap();
            let asked = std::thread::spawn(move || through(&proxy));
            let store = Store {
                place: BackupStore {
                    recipients: keys.iter().map(|key| key.to_public().to_string()).collect(),
                    ..server.store().place
                },
                proxy: Some(Secret::new(format!("http://nodes:p%40ss@{by}"))),
                ..server.store()
            };
            let name = name(NOON, "cp1");
            sent(store, &name, &file);
            let head = asked.join().unwrap();
            let line = format!("CONNECT 127.0.0.1:{} HTTP/1.1\r\n", server.port);
            // The credentials are `nodes:p@ss` in base64.
            let user = "Proxy-Authorization: Basic bm9kZXM6cEBzcw==\r\n";
            assert!(head.starts_with(&line) && head.contains(user), "{head}");
            let there = std::fs::read(server.at(&format!("{name}.db.age"))).unwrap();
            assert!(!String::from_utf8_lossy(&there).contains("Secret"));
            for key in &keys {
                let encrypted = age::Decryptor::new(&there[..]).unwrap();
                let mut text = String::new();
                let mut data = encrypted.decrypt([key as _].into_iter()).unwrap();
                data.read_to_string(&mut text).unwrap();
                assert_eq!(text, "every Secret");
            }
        }

        /// Runs an HTTP CONNECT proxy that forwards every connection, and returns the headers of
        /// the first request.
        fn through(proxy: &TcpListener) -> String {
            let mut first = None;
            proxy.set_nonblocking(true).unwrap();
            let mut quiet = Instant::now();
            // Stop when no client has connected for one second.
            while first.is_none() || quiet.elapsed() < Duration::from_secs(1) {
                let Ok((mut client, _)) = proxy.accept() else {
                    assert!(quiet.elapsed() < START, "no client connected to the proxy");
                    std::thread::sleep(Duration::from_millis(5));
                    continue;
                };
                quiet = Instant::now();
                client.set_nonblocking(false).unwrap();
                let (mut head, mut byte) = (Vec::new(), [0]);
                while !head.ends_with(b"\r\n\r\n") {
                    client.read_exact(&mut byte).unwrap();
                    head.push(byte[0]);
                }
                let head = String::from_utf8(head).unwrap();
                let to = head.split(' ').nth(1).unwrap().to_owned();
                first.get_or_insert(head);
                let server = TcpStream::connect(to).unwrap();
                client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
                for (from, to) in [(&client, &server), (&server, &client)] {
                    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    std::thread::spawn(move || {
                        let _ = std::io::copy(&mut from, &mut to);
                        let _ = to.shutdown(std::net::Shutdown::Write);
                    });
                }
            }
            first.unwrap()
        }
    }
}
