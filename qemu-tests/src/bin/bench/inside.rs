//! Runs async work in another network namespace. This needs a separate thread, because a thread
//! belongs to one network namespace.

use anyhow::Context;

/// Runs `work` on a new thread, after `enter` has moved that thread into a network namespace.
pub fn run<T: Send, W: Future<Output = anyhow::Result<T>>>(
    enter: impl FnOnce() -> anyhow::Result<()> + Send,
    work: impl FnOnce() -> W + Send,
) -> anyhow::Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(move || {
            enter()?;
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build()?.block_on(work())
        });
        thread.join().ok().context("a client panicked")?
    })
}
