//! The page's files, which are part of the binary.

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

/// The page loads only these files, its state and its charts, runs no inline script, and cannot turn a string into markup.
pub const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The media type and the text of the file at this path.
pub fn find(path: &str) -> Option<(&'static str, &'static str)> {
    Some(match path {
        "/" => (HTML, include_str!("page/index.html")),
        "/console/console.css" => (STYLE, include_str!("page/console.css")),
        "/console/console.js" => (SCRIPT, include_str!("page/console.js")),
        "/console/charts.js" => (SCRIPT, include_str!("page/charts.js")),
        "/console/cluster.js" => (SCRIPT, include_str!("page/cluster.js")),
        "/console/import.js" => (SCRIPT, include_str!("page/import.js")),
        "/console/plot.js" => (SCRIPT, include_str!("page/plot.js")),
        "/console/tables.js" => (SCRIPT, include_str!("page/tables.js")),
        "/console/text.js" => (SCRIPT, include_str!("page/text.js")),
        "/console/icon.svg" => ("image/svg+xml", include_str!("page/icon.svg")),
        _ => return None,
    })
}
