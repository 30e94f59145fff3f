//! A cache of objects that a watch keeps current. A reconcile pass reads the cache instead of
//! listing the objects, so its cost does not grow with their number.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use machine_plan::observed::PeerSeen;
use machine_plan::serving::ServingRequest;

/// An object that the watch cache can index by name.
pub trait Named: Clone + PartialEq {
    /// Returns the name that identifies the object in the cache.
    fn name(&self) -> &str;
}

impl Named for PeerSeen {
    fn name(&self) -> &str {
        &self.name
    }
}

impl Named for ServingRequest {
    fn name(&self) -> &str {
        &self.name
    }
}

/// The cached objects, and the last list that was returned, which is reused until an object
/// changes.
struct WatchedObjects<T> {
    all: BTreeMap<String, T>,
    told: Option<(String, Arc<[T]>)>,
}

/// A cache that a watch writes and reconcile passes read. It is empty while no watch is running.
pub struct Watched<T: Named>(Arc<Mutex<Option<WatchedObjects<T>>>>);

/// The handle through which a running watch updates the cache. Dropping it clears the cache.
pub struct ShutdownOrder<T: Named>(Watched<T>);

impl<T: Named> Default for Watched<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: Named> Watched<T> {
    /// Fills the cache with a complete list of objects, and returns the handle for the watch that
    /// follows.
    pub fn begin(&self, all: impl IntoIterator<Item = T>) -> ShutdownOrder<T> {
        let named = |one: T| (one.name().to_owned(), one);
        *self.lock() = Some(WatchedObjects {
            all: all.into_iter().map(named).collect(),
            told: None,
        });
        ShutdownOrder(Self(Arc::clone(&self.0)))
    }

    /// Returns all objects, or `None` while no watch is running.
    pub fn all(&self) -> Option<Arc<[T]>> {
        // No object has an empty name, so this excludes nothing.
        self.others("")
    }

    /// Returns all objects except the named one, or `None` while no watch is running.
    pub fn others(&self, this: &str) -> Option<Arc<[T]>> {
        let mut known = self.lock();
        let known = known.as_mut()?;
        if let Some((whose, told)) = &known.told
            && whose == this
        {
            return Some(Arc::clone(told));
        }
        let others = known.all.values().filter(|one| one.name() != this);
        let others: Arc<[T]> = others.cloned().collect();
        known.told = Some((this.to_owned(), Arc::clone(&others)));
        Some(others)
    }

    /// Removes an object that was deleted or that this machine has handled. Returns whether it was
    /// in the cache.
    pub fn gone(&self, name: &str) -> bool {
        let mut known = self.lock();
        known.as_mut().is_some_and(|known| {
            let there = known.all.remove(name).is_some();
            known.told.take_if(|_| there);
            there
        })
    }

    fn lock(&self) -> MutexGuard<'_, Option<WatchedObjects<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Named> ShutdownOrder<T> {
    /// Adds or updates an object. Returns whether the cache changed.
    pub fn seen(&self, one: T) -> bool {
        let mut known = self.0.lock();
        let Some(known) = known
            .as_mut()
            .filter(|known| known.all.get(one.name()) != Some(&one))
        else {
            return false;
        };
        known.all.insert(one.name().to_owned(), one);
        known.told = None;
        true
    }

    /// Removes an object. Returns whether it was in the cache.
    pub fn gone(&self, name: &str) -> bool {
        self.0.gone(name)
    }
}

impl<T: Named> Drop for ShutdownOrder<T> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, control_plane: bool) -> PeerSeen {
        PeerSeen {
            name: name.to_owned(),
            control_plane,
            ..PeerSeen::default()
        }
    }

    #[test]
    fn nodes_are_known_for_as_long_as_the_watch_goes_on() {
        let watched = Watched::<PeerSeen>::default();
        assert_eq!(watched.others("a"), None);
        assert_eq!(watched.all(), None);
        let going = watched.begin([node("a", true), node("b", false)]);
        let others = || watched.others("a").unwrap_or_default();
        assert_eq!(*others(), [node("b", false)]);
        assert_eq!(watched.all().unwrap().len(), 2);
        assert!(!going.seen(node("b", false)));
        assert!(
            Arc::ptr_eq(&others(), &others()),
            "an unchanged list must be shared, not copied"
        );
        assert!(going.seen(node("b", true)));
        assert!(going.seen(node("c", false)));
        assert!(going.gone("c") && !going.gone("c"));
        assert_eq!(*others(), [node("b", true)]);
        drop(going);
        assert_eq!(watched.others("a"), None);
    }
}
