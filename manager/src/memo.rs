//! Remembers the last result of a pure function of the state.
//!
//! The clones of a state share it, so the result must carry its inputs, and its reader must compare them. Then nothing but
//! the time that the function takes depends on it. It is never stored, and `apply` never reads it.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, Mutex};

/// The type of the result is the caller's, because the state must not know the layers above it.
#[derive(Clone, Default)]
pub(crate) struct Memo(Arc<Mutex<Option<Arc<dyn Any + Send + Sync>>>>);

impl Memo {
    pub(crate) fn last<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        self.0.lock().ok()?.clone()?.downcast().ok()
    }

    pub(crate) fn keep<T: Any + Send + Sync>(&self, result: T) -> Arc<T> {
        let result = Arc::new(result);
        if let Ok(mut last) = self.0.lock() {
            *last = Some(result.clone());
        }
        result
    }
}

impl PartialEq for Memo {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Memo {}

impl fmt::Debug for Memo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Memo")
    }
}
