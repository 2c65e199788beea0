//! The families of commands that are modules in Redis. They are built in here, but clients look for them by those modules' names.

use slotcast_wire::reply::Reply;

/// The version of the modules whose replies they follow: 8.8.0.
pub const VERSION: i64 = 80800;

/// One family.
pub struct Module {
    /// As MODULE LIST shows it.
    pub name: &'static str,
    /// The group of its commands.
    pub group: &'static str,
    /// Their ACL category.
    pub category: &'static str,
}

/// All of them.
pub const MODULES: &[Module] = &[
    Module { name: "ReJSON", group: "json", category: "@json" },
    Module { name: "bf", group: "bf", category: "@bloom" },
];

/// The name of the module that a group of commands stands for.
pub fn name_of(group: &str) -> Option<&'static str> {
    MODULES.iter().find(|module| module.group == group).map(|module| module.name)
}

/// The list in MODULE LIST and HELLO.
pub fn write_all(reply: &mut Reply<'_>) {
    reply.array(MODULES.len());
    for module in MODULES {
        reply.map(4);
        ["name", module.name, "ver"].iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.integer(VERSION);
        ["path", "builtin", "args"].iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.array(0);
    }
}
