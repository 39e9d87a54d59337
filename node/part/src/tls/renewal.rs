//! Settings of TLS that are made anew from their files while the node runs.

use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};

use super::TlsError;

/// All settings of the process. So no part can forget to renew its own.
static ALL: Mutex<Vec<Weak<dyn Renew>>> = Mutex::new(Vec::new());

/// Has all acceptors and connectors read their files again. Open connections go on. Returns the errors of those that keep what they had.
pub fn renew_all() -> Vec<TlsError> {
    let all = ALL.lock().clone();
    all.iter().filter_map(|settings| settings.upgrade()?.renew().err()).collect()
}

trait Renew: Send + Sync {
    fn renew(&self) -> Result<(), TlsError>;
}

/// Settings, and the function that reads them.
pub(super) struct Renewable<T> {
    current: RwLock<Arc<T>>,
    read: Box<dyn Fn() -> Result<T, TlsError> + Send + Sync>,
}

impl<T: Send + Sync + 'static> Renewable<T> {
    pub(super) fn open(
        read: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Arc<Self>, TlsError> {
        let settings = Arc::new(Self { current: RwLock::new(Arc::new(read()?)), read: Box::new(read) });
        let mut all = ALL.lock();
        all.retain(|settings| settings.strong_count() > 0);
        all.push(Arc::downgrade(&settings) as _);
        Ok(settings)
    }

    pub(super) fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read())
    }
}

impl<T: Send + Sync> Renew for Renewable<T> {
    fn renew(&self) -> Result<(), TlsError> {
        let new = Arc::new((self.read)()?);
        *self.current.write() = new;
        Ok(())
    }
}
