//! Resolves host names in the background, so that dialing succeeds despite slow DNS.
//!
//! If a host's first name server is down, each lookup takes 5 seconds, but a dial times out after
//! one. A lookup therefore outlives its attempt, and the next attempt uses the result.

use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use std::{collections::HashMap, future::Future, io, net::SocketAddr, sync::Arc};

/// The addresses of a name, or the lookup error.
type Answer = Result<Vec<SocketAddr>, Arc<io::Error>>;

/// A process and a name. After a fork, no thread of the child would finish the parent's lookup.
type Question = (u32, String);

/// Lookups in progress, and results not yet consumed.
#[derive(Default)]
pub(super) struct Resolver {
    open: Mutex<HashMap<Question, Shared<BoxFuture<'static, Answer>>>>,
}

impl Resolver {
    /// Resolves `name` with `look`. A result serves the current waiters or, if there are none, the
    /// next caller. It is not cached further, because addresses change.
    pub(super) async fn resolve<F>(&self, name: &str, look: impl FnOnce(String) -> F) -> Answer
    where
        F: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        let question = (std::process::id(), name.to_owned());
        let lookup = {
            let mut open = self.open.lock();
            let begin = || {
                let task = tokio::spawn(look(name.to_owned()));
                let answer = async { task.await.unwrap_or_else(|e| Err(io::Error::other(e))) };
                answer.map(|found| found.map_err(Arc::new)).boxed().shared()
            };
            open.entry(question.clone()).or_insert_with(begin).clone()
        };
        let answer = lookup.clone().await;
        let mut open = self.open.lock();
        // Another caller may already have started the next lookup.
        if open
            .get(&question)
            .is_some_and(|other| other.ptr_eq(&lookup))
        {
            open.remove(&question);
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot::{self, Receiver};

    type Found = io::Result<Vec<SocketAddr>>;

    /// A mock lookup that completes when the test sends its result.
    fn slow(answer: Receiver<Found>) -> impl FnOnce(String) -> BoxFuture<'static, Found> {
        |_| async { answer.await.unwrap() }.boxed()
    }

    fn place(port: u16) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], port))
    }

    #[tokio::test]
    async fn a_late_result_serves_only_the_next_attempt() {
        let resolver = Resolver::default();
        let (server, answer) = oneshot::channel();
        let abandoned = resolver.resolve("m1:7100", slow(answer)).now_or_never();
        assert!(abandoned.is_none());
        server.send(Ok(vec![place(1)])).unwrap();
        let (_unused, never) = oneshot::channel();
        let found = resolver.resolve("m1:7100", slow(never)).await;
        assert_eq!(found.unwrap(), [place(1)]);
        let later = resolver.resolve("m1:7100", |_| async { Ok(vec![place(2)]) });
        assert_eq!(later.await.unwrap(), [place(2)]);
        assert!(resolver.open.lock().is_empty());
    }

    #[tokio::test]
    async fn an_unknown_name_fails_every_time() {
        let resolver = Resolver::default();
        for _ in 0..2 {
            let unknown = |_| async { Err(io::Error::other("no such name")) };
            let error = resolver.resolve("nowhere:1", unknown).await.unwrap_err();
            assert_eq!(error.to_string(), "no such name");
        }
    }
}
