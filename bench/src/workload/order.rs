//! Orders in which numbered blocks are visited, each block once. Pure.

use clap::ValueEnum;

/// The order in which the blocks of all files are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReadPattern {
    /// Each job reads one stretch of the data from its start to its end.
    Sequential,
    /// Each block once, in a random order over all files.
    Random,
    /// Each block once: every 16th from the first on, then every 16th from the second on.
    Strided,
}

/// An order of the numbers `0..len`. It is computed, not stored.
#[derive(Debug, Clone)]
pub(super) enum BlockOrder {
    Sequential,
    Random(ShuffledOrder),
    Strided(StridedOrder),
}

impl BlockOrder {
    /// Creates the order of `0..len` for `pattern`. `seed` determines a random order, and `stride` the distance in a
    /// strided one.
    pub(super) const fn new(pattern: ReadPattern, len: u64, seed: u64, stride: u64) -> Self {
        match pattern {
            ReadPattern::Sequential => Self::Sequential,
            ReadPattern::Random => Self::Random(ShuffledOrder::new(len, seed)),
            ReadPattern::Strided => Self::Strided(StridedOrder { len, stride }),
        }
    }

    /// Returns the block at position `index`, which must be less than `len`.
    pub(super) fn get(&self, index: u64) -> u64 {
        match self {
            Self::Sequential => index,
            Self::Random(shuffled) => shuffled.get(index),
            Self::Strided(strides) => strides.get(index),
        }
    }
}

/// A random order that is computed, not stored: a Feistel network over the next power of four, repeated until the
/// result is less than `len` (Black and Rogaway, Ciphers with arbitrary finite domains, 2002).
#[derive(Debug, Clone, Copy)]
pub(crate) struct ShuffledOrder {
    len: u64,
    half_bits: u32,
    seed: u64,
}

impl ShuffledOrder {
    /// Creates the order of `0..len` that `seed` determines.
    pub(crate) const fn new(len: u64, seed: u64) -> Self {
        let bits = 64 - len.saturating_sub(1).leading_zeros();
        let half_bits = bits.div_ceil(2);
        Self {
            len,
            // A Feistel network needs two halves of at least one bit.
            half_bits: if half_bits == 0 { 1 } else { half_bits },
            seed,
        }
    }

    /// Returns the number at position `index`, which must be less than `len`.
    pub(crate) const fn get(&self, index: u64) -> u64 {
        let mut at = self.encrypt(index);
        // The network permutes all numbers up to the next power of four. Following the permutation
        // from a number below `len` always leads back below it.
        while at >= self.len {
            at = self.encrypt(at);
        }
        at
    }

    /// Maps each number below the next power of four to another one.
    const fn encrypt(&self, value: u64) -> u64 {
        let mask = (1 << self.half_bits) - 1;
        let (mut left, mut right) = (value >> self.half_bits, value & mask);
        let mut round = 0;
        while round < 4 {
            let key = self.seed.rotate_left(round * 16) ^ round as u64;
            let mixed = mix_bits(right ^ key);
            (left, right) = (right, left ^ (mixed & mask));
            round += 1;
        }
        left << self.half_bits | right
    }
}

/// Returns a number that looks random and is different for each `z`: SplitMix64 (Steele, Lea and Flood, Fast splittable
/// pseudorandom number generators, 2014).
const fn mix_bits(mut z: u64) -> u64 {
    z = z.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Every `stride`-th block from the first on, then every `stride`-th from the second on, and so on.
#[derive(Debug, Clone, Copy)]
pub(super) struct StridedOrder {
    len: u64,
    /// Distance between two blocks, at least 1.
    stride: u64,
}

impl StridedOrder {
    /// Returns the block at position `index`.
    const fn get(self, index: u64) -> u64 {
        // The blocks form rows of `stride` and are visited column by column. If the last row is short, the first
        // columns have one block more.
        let (rows, rest) = (self.len / self.stride, self.len % self.stride);
        let in_long = rest * (rows + 1);
        if index < in_long {
            return index % (rows + 1) * self.stride + index / (rows + 1);
        }
        let index = index - in_long;
        // `rows` is not 0 here: short columns exist only if there is a whole row.
        index % rows * self.stride + rest + index / rows
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_block_is_visited_once(len in 1u64..500, seed: u64, stride in 1u64..600) {
            for pattern in [ReadPattern::Sequential, ReadPattern::Random, ReadPattern::Strided] {
                let order = BlockOrder::new(pattern, len, seed, stride);
                let mut seen: Vec<_> = (0..len).map(|index| order.get(index)).collect();
                seen.sort_unstable();
                prop_assert_eq!(seen, (0..len).collect::<Vec<_>>());
            }
        }

        #[test]
        fn the_seed_chooses_the_random_order(seed: u64) {
            let order = |seed| (0..100).map(|at| ShuffledOrder::new(100, seed).get(at)).collect::<Vec<_>>();
            prop_assert_eq!(order(seed), order(seed));
            prop_assert_ne!(order(seed), order(seed.wrapping_add(1)));
            prop_assert!(!order(seed).is_sorted());
        }

        #[test]
        fn strides_go_forward_by_the_stride_until_they_start_over(
            len in 2u64..500,
            stride in 1u64..20,
        ) {
            let order = BlockOrder::new(ReadPattern::Strided, len, 0, stride);
            for index in 1..len {
                let (before, now) = (order.get(index - 1), order.get(index));
                prop_assert!(now == before + stride || (now < stride && before + stride >= len));
            }
        }
    }
}
