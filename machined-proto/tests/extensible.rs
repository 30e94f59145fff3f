//! Checks that a server which was written for an older API still compiles after the API has grown.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a failed test may panic, and the next run regenerates a partially written file"
)]

#[allow(dead_code, clippy::all)]
mod example {
    include!("extensible/example.rs");
}
#[path = "generated/extensible.rs"]
mod generator;

use std::path::{Path, PathBuf};
use std::task::{Context, Poll, Waker};

use example::pets_server::Pets;
use example::{Meal, Pet};
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status};

const OLD: &str = "Pets: Watch(Pet)Pet[]\nPet: name=string\n";

struct OldServer;

#[tonic::async_trait]
impl Pets for OldServer {
    type WatchStream = BoxStream<Pet>;

    async fn watch(&self, _: Request<Pet>) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::not_found("no pets"))
    }
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/extensible")
}

fn generate(frozen: &str) -> Result<String, String> {
    let descriptors = protox::compile(["example.proto"], [folder()]).unwrap();
    generator::generate(
        tonic_prost_build::configure().build_client(false),
        &descriptors,
        frozen,
    )
}

fn error_code<T>(call: impl Future<Output = Result<T, Status>>) -> Poll<Option<Code>> {
    let result = std::pin::pin!(call).poll(&mut Context::from_waker(Waker::noop()));
    result.map(|result| Some(result.err()?.code()))
}

#[test]
fn old_server_answers_new_calls_with_unimplemented() {
    let unimplemented = Poll::Ready(Some(Code::Unimplemented));
    assert_eq!(
        error_code(OldServer.feed(Request::new(Meal::default()))),
        unimplemented
    );
    assert_eq!(
        error_code(OldServer.watch_meals(Request::new(Pet::default()))),
        unimplemented
    );
}

#[test]
fn only_new_types_are_non_exhaustive() {
    let (code, path) = (generate(OLD).unwrap(), folder().join("example.rs"));
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &code).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == code,
        "run this test with UPDATE=1"
    );
    let marked = code.split("#[non_exhaustive]").skip(1);
    let names: Vec<_> = marked
        .filter_map(|rest| rest.split_once("pub ")?.1.split(' ').nth(1))
        .collect();
    assert_eq!(names, ["Meal", "Size"]);
    assert!(code.contains("#[derive(Clone, PartialEq, ::prost::Message)]\npub struct Meal"));
}

#[test]
fn frozen_type_or_call_cannot_change() {
    for frozen in [
        "Pet:",
        "Pet: name=string[]",
        "Meal.Size: SMALL LARGE",
        "Pets: Watch(Pet)Pet",
        "Owner: name",
    ] {
        assert!(
            generate(frozen).unwrap_err().contains("is frozen"),
            "{frozen}"
        );
    }
}
