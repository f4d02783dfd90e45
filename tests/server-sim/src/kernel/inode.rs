//! One file: what programs see of it, what is durable, and what a power cut leaves.
//!
//! Pages are shared, and those of zeros take no memory, so journals and reserves can have their real sizes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use rand::prelude::*;
use rand::rngs::SmallRng;

pub const PAGE: usize = 4096;
const SECTOR: usize = 512;
static ZEROS: [u8; PAGE] = [0; PAGE];

pub type Page = Rc<[u8; PAGE]>;

#[derive(Clone, Default)]
struct Content {
    pages: BTreeMap<usize, Page>,
    len: usize,
}

impl Content {
    fn page(&self, index: usize) -> &[u8; PAGE] {
        self.pages.get(&index).map_or(&ZEROS, |page| page)
    }

    /// Returns the pages that have changed.
    fn set_len(&mut self, len: usize) -> Vec<usize> {
        let mut changed: Vec<usize> = self.pages.split_off(&len.div_ceil(PAGE)).into_keys().collect();
        if len < self.len
            && let Some(last) = self.pages.get_mut(&(len / PAGE))
        {
            Rc::make_mut(last)[len % PAGE..].fill(0);
            changed.push(len / PAGE);
        }
        self.len = len;
        changed
    }
}

#[derive(Clone, Default)]
pub struct Inode {
    pub is_directory: bool,
    pub modified: Duration,
    /// The bytes that are allocated, whatever the length.
    pub reserved: usize,
    /// Names and open files. Without any, the inode takes no space.
    pub links: usize,
    pub opens: usize,
    /// Every read fails, although the bytes are intact.
    pub is_unreadable: bool,
    cached: Content,
    durable: Content,
    /// The pages that the next sync writes.
    dirty: BTreeSet<usize>,
}

/// Splits a range of a file into pages: the index of each, and the range within it.
fn pages_of(bytes: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    (bytes.start / PAGE..bytes.end.div_ceil(PAGE)).map(move |index| {
        (index, bytes.start.saturating_sub(index * PAGE)..PAGE.min(bytes.end - index * PAGE))
    })
}

impl Inode {
    pub fn new(is_directory: bool, now: Duration) -> Self {
        Self { is_directory, modified: now, ..Self::default() }
    }

    pub const fn len(&self) -> usize {
        self.cached.len
    }

    pub fn allocated(&self) -> usize {
        self.len().max(self.reserved).next_multiple_of(PAGE)
    }

    pub fn read(&self, position: usize, len: usize) -> Vec<u8> {
        let end = self.len().min(position + len).max(position);
        let mut bytes = Vec::with_capacity(end - position);
        for (index, part) in pages_of(position..end) {
            bytes.extend_from_slice(&self.cached.page(index)[part]);
        }
        bytes
    }

    /// The pages that programs see, except for those that have only ever had zeros.
    pub fn pages(&self) -> impl Iterator<Item = &[u8]> {
        self.cached.pages.values().map(|page| page.as_slice())
    }

    pub fn write(&mut self, position: usize, mut bytes: &[u8]) {
        let end = position + bytes.len();
        self.cached.len = self.len().max(end);

        for (index, part) in pages_of(position..end) {
            let written = bytes.split_off(..part.len()).unwrap();
            if self.cached.pages.contains_key(&index) || written != &ZEROS[..written.len()] {
                let page = self.cached.pages.entry(index).or_insert_with(|| Rc::new(ZEROS));
                Rc::make_mut(page)[part].copy_from_slice(written);
                self.dirty.insert(index);
            }
        }
    }

    pub fn set_len(&mut self, len: usize) {
        if len <= self.len() {
            self.reserved = 0;
        }
        self.dirty.extend(self.cached.set_len(len));
    }

    /// Makes the length and a range of the bytes durable, and adds the pages to `flushed`.
    pub fn sync(&mut self, bytes: Range<usize>, flushed: &mut Vec<Page>) {
        self.durable.set_len(self.len());

        for index in self.dirty.extract_if(bytes.start / PAGE..bytes.end.div_ceil(PAGE), |_| true) {
            if let Some(page) = self.cached.pages.get(&index) {
                self.durable.pages.insert(index, Rc::clone(page));
                flushed.push(Rc::clone(page));
            } else {
                self.durable.pages.remove(&index);
            }
        }
    }

    /// A sync has failed. As on Linux, the pages count as clean, and no later sync writes them.
    pub fn forget_dirty_pages(&mut self) {
        self.dirty.clear();
    }

    /// Each unsynced sector, and the length, keeps its old or its new value.
    pub fn cut_power(&mut self, rng: &mut SmallRng, flushed: &mut Vec<Page>) {
        let survival = *[0.0, 0.0, 0.5, 0.9, 1.0].choose(rng).unwrap();
        let len = if rng.random() { self.cached.len } else { self.durable.len };

        for index in std::mem::take(&mut self.dirty) {
            let mut page = *self.durable.page(index);
            for (old, new) in page.chunks_mut(SECTOR).zip(self.cached.page(index).chunks(SECTOR)) {
                if rng.random_bool(survival) {
                    old.copy_from_slice(new);
                }
            }

            let page = Rc::new(page);
            flushed.push(Rc::clone(&page));
            self.durable.pages.insert(index, page);
        }

        self.durable.len = self.durable.len.max(self.cached.len);
        self.durable.set_len(len);
        self.cached = self.durable.clone();
    }

    pub fn flip_bit(&mut self, position: usize) {
        for content in [&mut self.cached, &mut self.durable] {
            if let Some(page) = content.pages.get_mut(&(position / PAGE)) {
                Rc::make_mut(page)[position % PAGE] ^= 0x10;
            }
        }
    }
}

#[test]
fn a_power_cut_keeps_what_was_synced_and_may_tear_the_rest_with_many_seeds() {
    let mut tails = BTreeSet::new();
    for seed in 0..100 {
        let mut inode = Inode::default();
        inode.write(0, &[1; 5000]);
        inode.sync(0..usize::MAX, &mut Vec::new());
        inode.write(5000, &[2; 5000]);
        inode.cut_power(&mut SmallRng::seed_from_u64(seed), &mut Vec::new());

        assert_eq!(inode.read(0, 5000), [1; 5000]);
        tails.insert(BTreeSet::from_iter(inode.read(5000, 5000)));
    }
    assert_eq!(tails, [vec![], vec![0], vec![2], vec![0, 2]].map(BTreeSet::from_iter).into());
}
