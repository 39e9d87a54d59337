//! The timer that limits the wait for each request's headers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt;
use parking_lot::Mutex;
use tokio::time::{self, Sleep};

/// A timer for one connection of HTTP/1, which waits for one deadline at a time.
///
/// hyper's own timer registers a new `Sleep` for each request, and so takes the runtime's lock twice. Postponing one needs no lock.
#[derive(Clone)]
pub(super) struct HeaderTimer(Arc<Mutex<Pin<Box<Sleep>>>>);

impl HeaderTimer {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Box::pin(time::sleep(Duration::ZERO)))))
    }
}

impl rt::Timer for HeaderTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn rt::Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn rt::Sleep>> {
        self.0.lock().as_mut().reset(deadline.into());
        Box::pin(self.clone())
    }

    fn now(&self) -> Instant {
        time::Instant::now().into()
    }
}

impl rt::Sleep for HeaderTimer {}

impl Future for HeaderTimer {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.lock().as_mut().poll(context)
    }
}
