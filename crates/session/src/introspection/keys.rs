//! COMMAND GETKEYS: which of a request's arguments are keys, and what is done to them.

use slotcast_command::error::CommandError;
use slotcast_command::spec::Command;
use slotcast_command::string::comparison::Comparison;
use slotcast_wire::args::Args;

/// Positions of the keys, each with its flags (as in `KeySpec::flags`).
pub fn of(command: &Command, request: Args<'_>) -> Result<Vec<(usize, &'static str)>, CommandError> {
    if command.keys.is_empty() {
        return Err(CommandError::text("ERR The command has no key arguments"));
    }
    if !command.accepts(request.len()) {
        return Err(CommandError::text("ERR Invalid number of arguments specified for command"));
    }
    let mut keys = Vec::new();
    for spec in command.keys {
        let with_one_spec = Command { keys: std::slice::from_ref(spec), ..*command };
        let positions = with_one_spec
            .key_positions(request)
            .map_err(|_| CommandError::text("ERR Invalid arguments specified for command"))?;
        let flags = flags(command, spec.flags, request);
        keys.extend(positions.iter().map(|position| (*position as usize, flags)));
    }
    Ok(keys)
}

/// What a request does to its key, where that depends on its options.
fn flags(command: &Command, flags: &'static str, request: Args<'_>) -> &'static str {
    let Some(most) = flags.strip_suffix(" VARIABLE_FLAGS") else { return flags };
    let has = |option: &[u8]| request.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(option));
    let compares = request.iter().skip(3).any(|word| Comparison::named(word).is_some());
    match command.name {
        "set" if !has(b"get") && !compares => "OW UPDATE",
        "delex" if request.len() == 2 => "RM DELETE",
        "bitfield" if !has(b"set") && !has(b"incrby") => "RO ACCESS",
        _ => most,
    }
}
