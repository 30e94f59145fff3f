//! Prints the gRPC streams of several machines concurrently, as their items arrive.

use tonic::{Response, Status, Streaming};

use super::connection::ApiConnection;
use super::fleet;
use super::session::Session;
use super::target::Target;
use crate::failure::Failure;
use crate::files;

/// Prints every item of each machine's stream, with the node name if there are several machines. If
/// one stream fails, the others continue.
pub(crate) async fn print_streams<Client, T, F>(
    session: &Session,
    targets: Vec<Target>,
    verb: &str,
    client: fn(&ApiConnection) -> Client,
    open: impl Fn(Client) -> F,
    line: impl Fn(Option<&str>, &T) -> Option<String>,
) -> Result<(), Failure>
where
    F: Future<Output = Result<Response<Streaming<T>>, Status>>,
{
    let several = targets.len() > 1;
    let (open, line) = (&open, &line);
    // A stream with `--follow` never ends, so all machines must run at once: a machine queued
    // behind the concurrency limit would never start.
    let outcomes = fleet::run_with_concurrency_limit(targets.len(), targets, |target| async move {
        let link = session.connect(&target).await?;
        let mut stream = link.await_response(verb, open(client(&link))).await?;
        let node = several.then(|| target.label());
        loop {
            match stream.message().await {
                Ok(Some(item)) => {
                    if let Some(text) = line(node, &item) {
                        files::print_to_stdout(&text)?;
                    }
                }
                Ok(None) => return Ok(()),
                Err(status) => return Err(link.grpc_status_to_failure(verb, &status)),
            }
        }
    })
    .await;
    fleet::report_failures(outcomes)
}
