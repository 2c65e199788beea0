//! `math.random` and `os.clock`, whose values the caller controls so that a script can be run again, and the `bit` library.

use std::ffi::c_int;

use mlua::ffi;

use crate::engine::running::running;
use crate::engine::stack::{State, complain, install, push};

/// Puts the functions in place.
pub unsafe fn open(state: State) {
    // SAFETY: see the module.
    unsafe {
        install(state, c"math", &[(c"random", random), (c"randomseed", seed)]);
        install(state, c"os", &[(c"clock", clock)]);
        install(
            state,
            c"bit",
            &[
                (c"tobit", unary::<b'='>),
                (c"bnot", unary::<b'~'>),
                (c"bswap", unary::<b's'>),
                (c"band", fold::<b'&'>),
                (c"bor", fold::<b'|'>),
                (c"bxor", fold::<b'^'>),
                (c"lshift", shift::<b'<'>),
                (c"rshift", shift::<b'>'>),
                (c"arshift", shift::<b'a'>),
                (c"rol", shift::<b'l'>),
                (c"ror", shift::<b'r'>),
                (c"tohex", to_hex),
            ],
        );
    }
}

unsafe fn answer(state: State, number: impl Into<f64>) -> c_int {
    // SAFETY: see the module.
    unsafe { ffi::lua_pushnumber(state, number.into()) };
    1
}

unsafe extern "C-unwind" fn clock(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        // A library's text must do the same on every replica and thread.
        let micros = if running().is_loading.get() { 0 } else { (running().clock)() };
        answer(state, micros as f64 / 1e6)
    }
}

unsafe extern "C-unwind" fn seed(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe { running().random.set(ffi::luaL_checknumber(state, 1).to_bits()) };
    0
}

unsafe extern "C-unwind" fn random(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let next = running().random.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        running().random.set(next);
        let mixed = (next ^ next >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let fraction = ((mixed ^ mixed >> 31) >> 11) as f64 / (1u64 << 53) as f64;
        let (count, bound) = (ffi::lua_gettop(state), |at| ffi::luaL_checknumber(state, at).floor());
        let (first, last) = match count {
            0 => return answer(state, fraction),
            1 => (1.0, bound(1)),
            2 => (bound(1), bound(2)),
            _ => complain(state, b"wrong number of arguments"),
        };
        ffi::luaL_argcheck(state, (first <= last).into(), count, c"interval is empty".as_ptr());
        answer(state, first + (fraction * (last - first + 1.0)).floor())
    }
}

/// An argument as 32 bits: modulo 2^32, and signed as in Lua BitOp.
unsafe fn bits(state: State, at: c_int) -> i32 {
    // SAFETY: see the module.
    let number = unsafe { ffi::luaL_checknumber(state, at) };
    match number as i64 {
        whole if whole as f64 == number && whole != i64::MAX => whole as i32,
        _ => number.round_ties_even().rem_euclid(4_294_967_296.0) as u32 as i32,
    }
}

unsafe extern "C-unwind" fn unary<const OPERATION: u8>(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let a = bits(state, 1);
        let result = match OPERATION {
            b'~' => !a,
            b's' => a.swap_bytes(),
            _ => a,
        };
        answer(state, result)
    }
}

unsafe extern "C-unwind" fn fold<const OPERATION: u8>(state: State) -> c_int {
    let combine = |a: i32, b: i32| match OPERATION {
        b'&' => a & b,
        b'|' => a | b,
        _ => a ^ b,
    };
    // SAFETY: see the module.
    unsafe {
        answer(state, (2..=ffi::lua_gettop(state)).map(|at| bits(state, at)).fold(bits(state, 1), combine))
    }
}

unsafe extern "C-unwind" fn shift<const OPERATION: u8>(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let (a, by) = (bits(state, 1), bits(state, 2) as u32 & 31);
        let result = match OPERATION {
            b'<' => a << by,
            b'>' => (a as u32 >> by) as i32,
            b'a' => a >> by,
            b'l' => a.rotate_left(by),
            _ => a.rotate_right(by),
        };
        answer(state, result)
    }
}

unsafe extern "C-unwind" fn to_hex(state: State) -> c_int {
    // SAFETY: see the module.
    unsafe {
        let (a, count) =
            (bits(state, 1), if ffi::lua_isnoneornil(state, 2) == 0 { bits(state, 2) } else { 8 });
        let digits = if count < 0 { b"0123456789ABCDEF" } else { b"0123456789abcdef" };
        let all: [u8; 8] = std::array::from_fn(|at| digits[(a >> (28 - 4 * at) & 15) as usize]);
        push(state, &all[8 - count.unsigned_abs().min(8) as usize..]);
    }
    1
}
