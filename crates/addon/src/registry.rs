//! Numbers native objects, so that JavaScript can name one with an integer.

/// Values by ID. The ID of a removed value is reused.
pub struct Registry<T> {
    slots: Vec<Option<T>>,
    free: Vec<u32>,
}

impl<T> Registry<T> {
    pub const fn new() -> Registry<T> {
        Registry { slots: Vec::new(), free: Vec::new() }
    }

    /// Adds a value, and returns its ID.
    pub fn insert(&mut self, value: T) -> u32 {
        let id = self.free.pop().unwrap_or(self.slots.len() as u32);
        match self.slots.get_mut(id as usize) {
            Some(slot) => *slot = Some(value),
            None => self.slots.push(Some(value)),
        }
        id
    }

    pub fn get(&self, id: u32) -> Option<&T> {
        self.slots.get(id as usize)?.as_ref()
    }

    pub fn get_mut(&mut self, id: u32) -> Option<&mut T> {
        self.slots.get_mut(id as usize)?.as_mut()
    }

    pub fn remove(&mut self, id: u32) -> Option<T> {
        let value = self.slots.get_mut(id as usize)?.take()?;
        self.free.push(id);
        Some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_reused_once_after_its_removal() {
        let mut registry = Registry::new();
        let [a, b] = ["a", "b"].map(|value| registry.insert(value));
        assert_eq!((registry.remove(a), registry.remove(a), registry.get(a)), (Some("a"), None, None));
        let [c, d] = ["c", "d"].map(|value| registry.insert(value));
        assert_eq!(c, a);
        assert_eq!([b, c, d].map(|id| registry.get(id)), [Some(&"b"), Some(&"c"), Some(&"d")]);
    }
}
