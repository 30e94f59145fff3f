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

        use machine_config::S3BackupStore;
        use machine_pki::Secret;
        use machine_plan::etcd::backup::{S3Target, UploadRequest, backup_name};

        const START_TIMEOUT: Duration = Duration::from_secs(60);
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
                let started = Instant::now();
                while TcpStream::connect(("127.0.0.1", port)).is_err() {
                    assert!(
                        started.elapsed() < START_TIMEOUT,
                        "timed out waiting for versitygw to listen"
                    );
                    std::thread::sleep(Duration::from_millis(20));
                }
                Self {
                    child,
                    port,
                    folder,
                }
            }

            fn store(&self) -> S3Target {
                S3Target {
                    place: S3BackupStore {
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

            fn object_path(&self, path: &str) -> PathBuf {
                let bucket = self.folder.path().join("files/backups");
                bucket.join("racks/demo-0123abcd").join(path)
            }

            fn names(&self) -> Vec<String> {
                let files = std::fs::read_dir(self.object_path(""))
                    .into_iter()
                    .flatten();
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
        fn uploader_path() -> PathBuf {
            let own = std::env::current_exe().unwrap();
            own.ancestors().nth(2).unwrap().join("machined-offsite")
        }

        fn run_uploader(store: S3Target, name: &str, file: &Path) -> Output {
            let job = UploadRequest {
                store,
                name: name.to_owned(),
                path: file.display().to_string(),
                seconds: 100,
            };
            let mut child = Command::new(uploader_path())
                .env_clear()
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .unwrap();
            let input = serde_json::to_vec(&job).unwrap();
            child.stdin.take().unwrap().write_all(&input).unwrap();
            child.wait_with_output().unwrap()
        }

        fn upload_ok(store: S3Target, name: &str, file: &Path) {
            let output = run_uploader(store, name, file);
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success() && stderr.is_empty(), "{stderr}");
        }

        fn upload_error(store: S3Target, name: &str, file: &Path) -> String {
            let output = run_uploader(store, name, file);
            assert!(!output.status.success());
            let stderr = String::from_utf8(output.stderr).unwrap();
            assert_eq!(stderr.lines().count(), 1, "{stderr}");
            assert!(!stderr.contains("odd=letters"), "{stderr}");
            stderr
        }

        #[test]
        fn s3_upload_stores_backups_intact_and_prunes_only_the_oldest() {
            let server = Server::start();
            let file = server.folder.path().join("copy");
            // The file is larger than two parts of a multipart upload.
            let data: Vec<u8> = (0..40_000_000u32).map(|i| (i / 251) as u8).collect();
            std::fs::write(&file, &data).unwrap();
            let names = [0, 1, 2].map(|day| backup_name(NOON + day * 86_400, "cp1"));
            upload_ok(server.store(), &names[0], &file);
            assert_eq!(
                std::fs::read(server.object_path(&format!("{}.db", names[0]))).unwrap(),
                data
            );
            std::fs::write(server.object_path("notes.db"), "mine").unwrap();
            std::fs::write(&file, "short").unwrap();
            upload_ok(server.store(), &names[1], &file);
            upload_ok(server.store(), &names[2], &file);
            // Repeat the upload, as happens after a power failure before its success was recorded.
            upload_ok(server.store(), &names[2], &file);
            let [_, second, third] = names.each_ref().map(|name| format!("{name}.db"));
            assert_eq!(server.names(), [second, third, "notes.db".to_owned()]);

            let wrong_key = S3Target {
                secret_key: Secret::new("another".to_owned()),
                ..server.store()
            };
            let error = upload_error(wrong_key, &names[0], &file);
            assert!(error.contains("SignatureDoesNotMatch"), "{error}");
            let missing_bucket = S3Target {
                place: S3BackupStore {
                    bucket: "missing".to_owned(),
                    ..server.store().place
                },
                ..server.store()
            };
            let error = upload_error(missing_bucket, &names[0], &file);
            assert!(error.contains("NoSuchBucket"), "{error}");
            let error = upload_error(server.store(), "../../x", &file);
            assert!(error.contains("is not a valid etcd backup name"), "{error}");
        }

        #[test]
        fn backup_is_encrypted_for_each_recipient_and_uploaded_through_a_proxy() {
            let server = Server::start();
            let file = server.folder.path().join("copy");
            std::fs::write(&file, "every Secret").unwrap();
            let keys = [(); 2].map(|()| age::pq::Identity::generate());
            let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
            let proxy_address = proxy.local_addr().unwrap();
            let proxy_thread = std::thread::spawn(move || run_proxy(&proxy));
            let store = S3Target {
                place: S3BackupStore {
                    recipients: keys.iter().map(|key| key.to_public().to_string()).collect(),
                    ..server.store().place
                },
                proxy: Some(Secret::new(format!("http://nodes:p%40ss@{proxy_address}"))),
                ..server.store()
            };
            let name = backup_name(NOON, "cp1");
            upload_ok(store, &name, &file);
            let head = proxy_thread.join().unwrap();
            let line = format!("CONNECT 127.0.0.1:{} HTTP/1.1\r\n", server.port);
            // The credentials are `nodes:p@ss` in base64.
            let user = "Proxy-Authorization: Basic bm9kZXM6cEBzcw==\r\n";
            assert!(head.starts_with(&line) && head.contains(user), "{head}");
            let stored = std::fs::read(server.object_path(&format!("{name}.db.age"))).unwrap();
            assert!(!String::from_utf8_lossy(&stored).contains("Secret"));
            for key in &keys {
                let encrypted = age::Decryptor::new(&stored[..]).unwrap();
                let mut text = String::new();
                let mut data = encrypted.decrypt([key as _].into_iter()).unwrap();
                data.read_to_string(&mut text).unwrap();
                assert_eq!(text, "every Secret");
            }
        }

        /// Runs an HTTP CONNECT proxy that forwards every connection, and returns the headers of
        /// the first request.
        fn run_proxy(proxy: &TcpListener) -> String {
            let mut first = None;
            proxy.set_nonblocking(true).unwrap();
            let mut last_connection = Instant::now();
            // Stop when no client has connected for one second.
            while first.is_none() || last_connection.elapsed() < Duration::from_secs(1) {
                let Ok((mut client, _)) = proxy.accept() else {
                    assert!(
                        last_connection.elapsed() < START_TIMEOUT,
                        "no client connected to the proxy"
                    );
                    std::thread::sleep(Duration::from_millis(5));
                    continue;
                };
                last_connection = Instant::now();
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
