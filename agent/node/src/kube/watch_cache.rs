//! A cache of objects that a watch keeps current. A reconcile pass reads the cache instead of
//! listing the objects, so its cost does not grow with their number.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use machine_plan::reconcile::observed::KubeletServingCsr;
use machine_plan::reconcile::observed::ObservedPeerNode;

/// An object that the watch cache can index by name.
pub trait NamedObject: Clone + PartialEq {
    /// Returns the name that identifies the object in the cache.
    fn name(&self) -> &str;
}

impl NamedObject for ObservedPeerNode {
    fn name(&self) -> &str {
        &self.name
    }
}

impl NamedObject for KubeletServingCsr {
    fn name(&self) -> &str {
        &self.name
    }
}

/// The cached objects, and the last list that was returned, which is reused until an object
/// changes.
struct WatchedObjects<T> {
    all: BTreeMap<String, T>,
    last_list: Option<(String, Arc<[T]>)>,
}

/// A cache that a watch writes and reconcile passes read. It is empty while no watch is running.
pub struct WatchCache<T: NamedObject>(Arc<Mutex<Option<WatchedObjects<T>>>>);

/// The handle through which a running watch updates the cache. Dropping it clears the cache.
pub struct WatchCacheWriter<T: NamedObject>(WatchCache<T>);

impl<T: NamedObject> Default for WatchCache<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T: NamedObject> WatchCache<T> {
    /// Fills the cache with a complete list of objects, and returns the handle for the watch that
    /// follows.
    pub fn fill_and_get_writer(&self, all: impl IntoIterator<Item = T>) -> WatchCacheWriter<T> {
        let named = |object: T| (object.name().to_owned(), object);
        *self.lock() = Some(WatchedObjects {
            all: all.into_iter().map(named).collect(),
            last_list: None,
        });
        WatchCacheWriter(Self(Arc::clone(&self.0)))
    }

    /// Returns all objects, or `None` while no watch is running.
    pub fn all(&self) -> Option<Arc<[T]>> {
        // No object has an empty name, so this excludes nothing.
        self.all_except("")
    }

    /// Returns all objects except the named one, or `None` while no watch is running.
    pub fn all_except(&self, excluded: &str) -> Option<Arc<[T]>> {
        let mut cache = self.lock();
        let cache = cache.as_mut()?;
        if let Some((last_excluded, list)) = &cache.last_list
            && last_excluded == excluded
        {
            return Some(Arc::clone(list));
        }
        let others = cache
            .all
            .values()
            .filter(|object| object.name() != excluded);
        let others: Arc<[T]> = others.cloned().collect();
        cache.last_list = Some((excluded.to_owned(), Arc::clone(&others)));
        Some(others)
    }

    /// Removes an object that was deleted or that this machine has handled. Returns whether it was
    /// in the cache.
    pub fn remove(&self, name: &str) -> bool {
        let mut cache = self.lock();
        cache.as_mut().is_some_and(|cache| {
            let existed = cache.all.remove(name).is_some();
            cache.last_list.take_if(|_| existed);
            existed
        })
    }

    fn lock(&self) -> MutexGuard<'_, Option<WatchedObjects<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: NamedObject> WatchCacheWriter<T> {
    /// Adds or updates an object. Returns whether the cache changed.
    pub fn upsert(&self, object: T) -> bool {
        let mut cache = self.0.lock();
        let Some(cache) = cache
            .as_mut()
            .filter(|cache| cache.all.get(object.name()) != Some(&object))
        else {
            return false;
        };
        cache.all.insert(object.name().to_owned(), object);
        cache.last_list = None;
        true
    }

    /// Removes an object. Returns whether it was in the cache.
    pub fn remove(&self, name: &str) -> bool {
        self.0.remove(name)
    }
}

impl<T: NamedObject> Drop for WatchCacheWriter<T> {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, control_plane: bool) -> ObservedPeerNode {
        ObservedPeerNode {
            name: name.to_owned(),
            control_plane,
            ..ObservedPeerNode::default()
        }
    }

    #[test]
    fn node_cache_is_available_only_while_the_watch_runs() {
        let watched = WatchCache::<ObservedPeerNode>::default();
        assert_eq!(watched.all_except("a"), None);
        assert_eq!(watched.all(), None);
        let watch = watched.fill_and_get_writer([node("a", true), node("b", false)]);
        let others = || watched.all_except("a").unwrap_or_default();
        assert_eq!(*others(), [node("b", false)]);
        assert_eq!(watched.all().unwrap().len(), 2);
        assert!(!watch.upsert(node("b", false)));
        assert!(
            Arc::ptr_eq(&others(), &others()),
            "an unchanged list must be shared, not copied"
        );
        assert!(watch.upsert(node("b", true)));
        assert!(watch.upsert(node("c", false)));
        assert!(watch.remove("c") && !watch.remove("c"));
        assert_eq!(*others(), [node("b", true)]);
        drop(watch);
        assert_eq!(watched.all_except("a"), None);
    }
}
