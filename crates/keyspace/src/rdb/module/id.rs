//! The id of a module's type: a name of nine characters of 6 bits, and the version of its encoding in 10 bits.

use crate::rdb::unfit::Unfit;

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// What stands in front of a value's fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TypeId(pub u64);

impl TypeId {
    /// `ReJSON-RL` 3, which every Redis and Valkey with JSON reads.
    pub const JSON_TEXT: Self = Self(0x45e2_5238_df91_2c03);
    /// `ReJSON-RL` 4, since Redis 8.8.
    pub const JSON_CBOR: Self = Self(0x45e2_5238_df91_2c04);
    /// `MBbloom--` 4.
    pub const FILTER: Self = Self(0x3016_e5a2_89be_f804);

    /// What TYPE answers at the source.
    fn name(self) -> String {
        (0..9)
            .rev()
            .map(|at| char::from(ALPHABET[(self.0 >> (VERSION_BITS + 6 * at)) as usize % 64]))
            .collect()
    }

    /// Why a value with any other id is not read.
    pub fn refusal(self) -> Unfit {
        let (name, version) = (self.name(), self.0 % (1 << VERSION_BITS));
        Unfit::new(match &*name {
            "ReJSON-RL" | "MBbloom--" => {
                format!("it is a {name} of version {version}, which isn't known here")
            }
            "bloomfltr" => {
                format!("it is a Bloom filter of Valkey ({name}), and slotcast reads only those of Redis")
            }
            _ => format!("it is of a module's type, {name}, which slotcast lacks"),
        })
    }
}
