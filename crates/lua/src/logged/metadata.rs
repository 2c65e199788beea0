//! The first line of a library, as FUNCTION LOAD reads it in an entry of a version up to 4.

/// What its first line calls a library: `#!lua name=mylib`.
pub fn name_of(text: &[u8]) -> Result<String, String> {
    let line = text.strip_prefix(b"#!").ok_or("ERR Missing library metadata")?;
    let end = line.iter().position(|byte| *byte == b'\n').ok_or("ERR Invalid library metadata")?;
    let line = String::from_utf8_lossy(&line[..end]);
    let mut words = line.split_whitespace();
    let engine = words.next().unwrap_or_default();
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Engine '{engine}' not found"));
    }
    let mut name = None;
    for word in words {
        match word.split_once('=') {
            Some((field, value)) if field.eq_ignore_ascii_case("name") => {
                if name.replace(value.to_owned()).is_some() {
                    return Err(
                        "ERR Invalid metadata value, name argument was given multiple times".to_owned()
                    );
                }
            }
            _ => return Err(format!("ERR Invalid metadata value given: {word}")),
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err("ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one \
                    character long"
            .to_owned());
    }
    Ok(name)
}
