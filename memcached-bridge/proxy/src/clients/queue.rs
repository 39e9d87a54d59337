//! The queue of replies that a client waits for. Most clients wait for only one, so the first entry is stored inline. Storing that entry on
//! the heap would cost two CPU cache misses for each request.

use std::collections::VecDeque;

/// A queue that becomes empty frees its heap buffer if the buffer has room for more entries than this.
const MAX_IDLE_CAPACITY: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Queue<T> {
    first: Option<T>,
    /// The entries behind the first. There are none if `first` is `None`.
    rest: VecDeque<T>,
}

impl<T> Queue<T> {
    pub(super) fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    pub(super) fn get(&self, index: usize) -> Option<&T> {
        match index {
            0 => self.first.as_ref(),
            _ => self.rest.get(index - 1),
        }
    }

    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        match index {
            0 => self.first.as_mut(),
            _ => self.rest.get_mut(index - 1),
        }
    }

    pub(super) fn back_mut(&mut self) -> Option<&mut T> {
        self.rest.back_mut().or(self.first.as_mut())
    }

    pub(super) fn push_back(&mut self, entry: T) {
        match self.first {
            None => self.first = Some(entry),
            Some(_) => self.rest.push_back(entry),
        }
    }

    pub(super) fn pop_front_if(&mut self, is_due: impl FnOnce(&mut T) -> bool) -> Option<T> {
        let popped = self.first.take_if(is_due)?;
        self.first = self.rest.pop_front();
        if self.is_empty() && self.rest.capacity() > MAX_IDLE_CAPACITY {
            self.rest = VecDeque::new();
        }
        Some(popped)
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = T> {
        self.first.into_iter().chain(self.rest)
    }
}

#[cfg(test)]
mod tests {
    use memcached_bridge::random::Random;

    use super::*;

    #[test]
    fn it_behaves_like_a_deque() {
        let mut random = Random(1);
        let (mut queue, mut model) = (Queue::default(), VecDeque::new());
        for number in 0..10_000 {
            if random.chance(35) {
                queue.push_back(number);
                model.push_back(number);
            } else {
                let is_due = random.chance(75);
                assert_eq!(queue.pop_front_if(|_| is_due), model.pop_front_if(|_| is_due));
            }
            let index = random.below(4) as usize;
            assert_eq!(queue.get(index), model.get(index));
            assert_eq!(queue.get_mut(index), model.get_mut(index));
            assert_eq!(queue.back_mut(), model.back_mut());
            assert_eq!((queue.len(), queue.is_empty()), (model.len(), model.is_empty()));
        }
        (0..3).for_each(|number| queue.push_back(number));
        assert!(queue.into_entries().eq(model.into_iter().chain(0..3)));
    }

    #[test]
    fn an_empty_queue_gives_its_memory_back() {
        let mut queue = Queue::default();
        (0..1000).for_each(|number| queue.push_back(number));
        while queue.pop_front_if(|_| true).is_some() {}
        assert!(queue.rest.capacity() <= MAX_IDLE_CAPACITY);
    }
}
