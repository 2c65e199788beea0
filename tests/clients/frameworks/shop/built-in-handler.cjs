// A kind of "use cache" with a name of its own has no handler by default.
module.exports = require("next/dist/server/lib/cache-handlers/default.external.js").default;
