//! A map from endpoint names to values.

use std::cell::Cell;
use std::ptr;

use weft_types::EndpointId;

/// A map that is fast when many names are looked up in order. A decision looks up every endpoint of a model, of which
/// there may be thousands. Each is found right after the previous one, without a search.
#[derive(Debug)]
pub(crate) struct ByName<T> {
    /// Sorted by name.
    entries: Vec<(EndpointId, T)>,
    /// Index after the entry that was looked up last.
    next: Cell<usize>,
}

impl<T> ByName<T> {
    pub(crate) fn get(&self, name: &EndpointId) -> Option<&T> {
        self.find(name).ok().map(|at| &self.entries[at].1)
    }

    pub(crate) fn get_mut(&mut self, name: &EndpointId) -> Option<&mut T> {
        self.find(name).ok().map(|at| &mut self.entries[at].1)
    }

    pub(crate) fn get_or_insert_with(&mut self, name: &EndpointId, new: impl FnOnce() -> T) -> &mut T {
        let at = self.find(name).unwrap_or_else(|at| {
            self.entries.insert(at, (name.clone(), new()));
            at
        });
        &mut self.entries[at].1
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&EndpointId, &mut T) -> bool) {
        self.entries.retain_mut(|(name, value)| keep(name, value));
    }

    /// All entries, sorted by name.
    pub(crate) fn entries(&self) -> &[(EndpointId, T)] {
        &self.entries
    }

    pub(crate) fn entries_mut(&mut self) -> impl Iterator<Item = (&EndpointId, &mut T)> {
        self.entries.iter_mut().map(|(name, value)| (&*name, value))
    }

    /// Index of a name, or `Err` with the index where it would be inserted.
    fn find(&self, name: &EndpointId) -> Result<usize, usize> {
        // After the last one, the next decision begins with the first.
        let next = Some(self.next.get()).filter(|next| *next < self.entries.len()).unwrap_or(0);
        let (before, behind) = self.entries.split_at(next);
        // Mostly, one name is a clone of the other, and their letters need not be read.
        let is_name = |there: &EndpointId| ptr::eq(there.name().as_str(), name.name().as_str()) || there == name;
        let found = if behind.first().is_some_and(|(there, _)| is_name(there)) {
            Ok(next)
        } else if before.last().is_none_or(|(there, _)| there < name)
            && behind.first().is_none_or(|(there, _)| name < there)
        {
            Err(next)
        } else {
            self.entries.binary_search_by(|(there, _)| there.cmp(name))
        };
        self.next.set(match found {
            Ok(at) => at + 1,
            Err(at) => at,
        });
        found
    }
}

impl<T> FromIterator<(EndpointId, T)> for ByName<T> {
    fn from_iter<I: IntoIterator<Item = (EndpointId, T)>>(entries: I) -> Self {
        let mut entries: Vec<_> = entries.into_iter().collect();
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        Self { entries, next: Cell::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_in_any_order_and_others_are_not() {
        let name = |number: usize| format!("e{number}").parse::<EndpointId>().unwrap();
        let check = |map: &ByName<usize>, there: &[usize]| {
            for number in (0..9).flat_map(|one| (0..9).flat_map(move |other| [one, other])) {
                let expected = there.contains(&number).then_some(&number);
                assert_eq!(map.get(&name(number)), expected, "{map:?}");
            }
        };
        let mut map = ByName::from_iter([4, 1, 7].map(|number| (name(number), number)));
        check(&map, &[1, 4, 7]);
        for number in [8, 4, 0, 5] {
            assert_eq!(*map.get_or_insert_with(&name(number), || number), number);
        }
        check(&map, &[0, 1, 4, 5, 7, 8]);
        map.retain(|_, number| *number < 5);
        check(&map, &[0, 1, 4]);
    }
}
