//! What a script can tell `cjson`.

use std::ffi::c_int;

/// What becomes of NaN and the infinities, which JSON doesn't have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NotFinite {
    /// An error.
    Refused,
    /// `nan`, `inf`, `-inf`.
    Written,
    /// `null`.
    Null,
}

/// The settings of lua-cjson 2.1.0.
#[derive(Clone, Copy)]
pub struct Settings {
    /// An array that is too sparse is written as an object, instead of being refused.
    pub converts_sparse: bool,
    /// An array is too sparse if it is so many times longer than it has elements (0: never),
    pub sparse_ratio: c_int,
    /// and longer than this.
    pub safe_length: c_int,
    /// Tables within tables that are written.
    pub encode_depth: c_int,
    /// Arrays and objects within each other that are read.
    pub decode_depth: c_int,
    /// Significant digits of a number.
    pub precision: c_int,
    /// Only reported: the buffer lasts as long as the script.
    pub keeps_buffer: bool,
    /// How NaN and the infinities are written.
    pub not_finite: NotFinite,
    /// `nan`, `inf`, `0x1f`, `+1` and `01` are read as numbers.
    pub reads_invalid_numbers: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            converts_sparse: false,
            sparse_ratio: 2,
            safe_length: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            precision: 14,
            keeps_buffer: true,
            not_finite: NotFinite::Refused,
            reads_invalid_numbers: true,
        }
    }
}
