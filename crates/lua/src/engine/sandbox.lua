-- What scripts see. Runs once for an interpreter, among Lua's own globals, in which the host has put its functions.
--
-- All scripts of a thread share these tables. So each stands behind another one, which is empty and refuses to be changed; the
-- functions that go past a metatable find the content in it under `CONTENT`.

local CONTENT, is_loading, FLAGS = ...

local function refuse()
    error("Attempt to modify a readonly table", 2)
end

-- `shown` is what `getmetatable` gives.
local function read_only(content, shown)
    return setmetatable({}, { [CONTENT] = content, __index = content, __newindex = refuse, __metatable = shown or false })
end

local function missing(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

-- A table in which it is an error to look for what is not there.
local function strict(content)
    return read_only(setmetatable(content, { __index = missing }), read_only({ __index = missing }))
end

local function fail(text)
    error({ err = "ERR " .. text })
end

local function text_of(value)
    return (type(value) == "string" or type(value) == "number") and tostring(value) or nil
end

local is_flag = {}
for _, flag in ipairs(FLAGS) do
    is_flag[flag] = true
end

local function flags_of(given)
    if type(given) ~= "table" then
        fail("flags argument to redis.register_function must be a table representing function flags")
    end
    local flags = {}
    for at, flag in ipairs(given) do
        flags[at] = (text_of(flag) or ""):lower()
        if not is_flag[flags[at]] then
            fail("unknown flag given")
        end
    end
    return flags
end

local function named_arguments(given)
    if type(given) ~= "table" then
        fail("calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).")
    end
    local about = { flags = {} }
    for key, value in pairs(given) do
        key = (text_of(key) or fail("named argument key given to redis.register_function is not a string")):lower()
        if key == "function_name" or key == "description" then
            about[key] = text_of(value) or fail(key .. " argument given to redis.register_function must be a string")
        elseif key == "callback" then
            about.callback = type(value) == "function" and value or fail("callback argument given to redis.register_function must be a function")
        elseif key == "flags" then
            about.flags = flags_of(value)
        else
            fail("unknown argument given to redis.register_function")
        end
    end
    if not about.function_name then
        fail("redis.register_function must get a function name argument")
    elseif not about.callback then
        fail("redis.register_function must get a callback argument")
    end
    return about
end

local function positional_arguments(name, callback)
    return {
        function_name = text_of(name) or fail("first argument to redis.register_function must be a string"),
        callback = type(callback) == "function" and callback or fail("second argument to redis.register_function must be a function"),
        flags = {},
    }
end

-- Of the library that is loading: its callbacks by name, and all that it has said, in order.
local callbacks, functions

local function register_function(...)
    if not is_loading() then
        fail("redis.register_function can only be called on FUNCTION LOAD command")
    end
    local count = select("#", ...)
    if count < 1 or count > 2 then
        fail("wrong number of arguments to redis.register_function")
    end
    local about = count == 1 and named_arguments(...) or positional_arguments(...)
    local name = about.function_name
    if name == "" or name:find("[^%w_]") then
        fail("Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
    elseif callbacks[name] then
        fail("Function already exists in the library")
    end
    callbacks[name], functions[#functions + 1] = about.callback, about
end

local function load_library(library)
    local by_name, in_order = {}, {}
    callbacks, functions = by_name, in_order
    library()
    callbacks, functions = nil, nil
    return by_name, in_order
end

redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = "7.4.0", 0x070400
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
function redis.replicate_commands() return true end
-- As in Redis outside a debugging session.
function redis.breakpoint() return false end
function redis.debug() end
setmetatable(redis, { __index = function(_, name)
    return name == "register_function" and is_loading() and register_function or nil
end })

local globals = {}
for name in ([[_VERSION assert collectgarbage error gcinfo getmetatable ipairs loadstring next pairs pcall rawequal rawget rawset
    select setmetatable tonumber tostring type unpack xpcall]]):gmatch("%S+") do
    globals[name] = _G[name]
end
for name in ("bit cjson cmsgpack coroutine math os redis string struct table"):gmatch("%S+") do
    globals[name] = read_only(_G[name])
end
getmetatable("").__metatable = read_only({ __index = globals.string })

-- Lua's own would take bytecode.
function globals.load(reader, name)
    if type(reader) ~= "function" then
        error("bad argument #1 to 'load' (function expected, got " .. type(reader) .. ")", 2)
    end
    local pieces = {}
    while true do
        local is_read, piece = pcall(reader)
        if not is_read then
            return nil, piece
        elseif piece == nil or piece == "" then
            return loadstring(table.concat(pieces), name or "=(load)")
        elseif not text_of(piece) then
            return nil, "reader function must return a string"
        end
        pieces[#pieces + 1] = piece
    end
end

local environment = strict(globals)
globals._G = environment

return globals, load_library, environment
