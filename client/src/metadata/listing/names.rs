//! A compact list of the file names in a directory.

/// Most bytes of names that are kept for one directory.
const MAX_DIRECTORY: usize = 1 << 20;

/// The names of the files in a directory, in the order of a listing.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct FileNames {
    // A string for each name would take 24 bytes and an allocation more.
    text: String,
    ends: Vec<u32>,
    /// Indexes of the names, sorted by name.
    sorted: Vec<u32>,
    overflowed: bool,
}

impl FileNames {
    /// Adds the next name of the listing. Names beyond [`MAX_DIRECTORY`] are left out.
    pub(crate) fn push(&mut self, name: &str) {
        if self.overflowed || self.text.len() + name.len() > MAX_DIRECTORY {
            self.overflowed = true;
            return;
        }
        self.text.push_str(name);
        self.ends.push(self.text.len() as u32);
    }

    /// Returns the number of names.
    pub(crate) fn len(&self) -> u32 {
        self.ends.len() as u32
    }

    /// Returns the name at `index` in the order of the listing.
    pub(crate) fn name(&self, index: u32) -> &str {
        let at = index as usize;
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.text[start as usize..self.ends[at] as usize]
    }

    /// Sorts the names for [`index_of`](Self::index_of), [`is_sorted`](Self::is_sorted) and
    /// [`in_order`](Self::in_order), which must be called after this.
    pub(crate) fn build_index(&mut self) {
        let mut sorted: Vec<u32> = (0..self.len()).collect();
        sorted.sort_unstable_by_key(|number| self.name(*number));
        self.sorted = sorted;
    }

    /// Returns the index of `name` in the order of the listing.
    pub(crate) fn index_of(&self, name: &str) -> Option<u32> {
        let at = self
            .sorted
            .binary_search_by_key(&name, |number| self.name(*number));
        at.ok().map(|at| self.sorted[at])
    }

    /// Reports whether the listing was in the order of its names' bytes.
    pub(crate) fn is_sorted(&self) -> bool {
        self.sorted.is_sorted()
    }

    /// Returns the same names in the order of their bytes.
    pub(crate) fn in_order(&self) -> Self {
        let mut names = Self::default();
        for number in &self.sorted {
            names.push(self.name(*number));
        }
        names.sorted = (0..names.len()).collect();
        names.overflowed = self.overflowed;
        names
    }

    /// Returns the bytes that the list takes in memory.
    pub(crate) fn weight(&self) -> usize {
        self.text.len() + 8 * self.ends.len()
    }
}
