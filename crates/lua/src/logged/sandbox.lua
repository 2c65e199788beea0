-- What scripts see. Run once an interpreter; gets the host's functions and returns what runs a script, and what asks a library
-- for its functions.
--
-- Host functions answer with a failure first (nil: none), so that the error can name the script's line. What Lua's own
-- libraries do in one instruction may take as long as a script wants: such functions are charged for, or written anew.

local host = ...
local raw_pcall, raw_xpcall, raw_error, raw_next, raw_type = pcall, xpcall, error, next, type
local raw_tostring, match, sub, concat = tostring, string.match, string.sub, table.concat
local answer = host.call
local is_replicated -- whether other copies of the shard run the same script
local register -- takes the functions of a library, while its text runs

-- Tables that scripts share are behind others, which are empty and refuse to be changed.
local behind = {}

-- The line that a script has come to, `user_script:1`. None after `return f()`: then the script is over, as Lua sees it.
local function line()
    for level = 3, 12 do
        local _, place = raw_pcall(raw_error, "", level)
        place = match(place, "^(user_%a+:%d+): $")
        if place then
            return place
        end
    end
end

-- Ends a script with an error that is shown as it is.
local function fail(text)
    raw_error({ err = text, line = line() }, 0)
end

local READONLY = "Attempt to modify a readonly table"
local function refuse()
    raw_error(READONLY, 3)
end

local function shared(content)
    local front = setmetatable({}, { __index = content, __newindex = function() refuse() end, __metatable = false })
    behind[front] = content
    return front
end

-- Whoever catches errors must not catch the one that ends a script which has used up its budget.
local function caught(ok, result, ...)
    if not ok then
        result = host.plain(result)
    end
    if host.is_spent() then
        raw_error("", 0)
    end
    return ok, result, ...
end

-- Counts what a function is about to do, if that is much.
local function work(steps)
    if steps > 1000 then
        host.spend(steps)
    end
end

local function checked(f, report)
    local function pass(failure, ...)
        if failure then
            report(failure)
        end
        return ...
    end
    return function(...)
        return pass(f(...))
    end
end

local function library(functions, report)
    local made = {}
    for name, value in pairs(functions) do
        made[name] = raw_type(value) == "function" and checked(value, report) or value
    end
    return made
end

local function complain(failure)
    local at = line()
    raw_error(at and at .. ": " .. failure or failure, 0)
end

local function copy(functions)
    local made = {}
    for name, f in pairs(functions) do
        made[name] = f
    end
    return made
end

local globals = {
    _VERSION = _VERSION, assert = assert, error = error, ipairs = ipairs, rawequal = rawequal, select = select,
    tonumber = tonumber, type = type, unpack = unpack, getmetatable = getmetatable,
}

function globals.setmetatable(t, metatable)
    if behind[t] then
        fail("ERR " .. READONLY)
    end
    if is_replicated and raw_type(metatable) == "table" and rawget(metatable, "__mode") then
        raw_error("In a cluster no table can be weak", 2)
    end
    return setmetatable(t, metatable)
end

-- Tables and functions as keys lie in the order of their addresses, which no two copies share.
local function expect_order(t)
    for key in raw_next, t do
        local kind = raw_type(key)
        if kind == "table" or kind == "function" or kind == "thread" then
            raw_error("In a cluster a table with a " .. kind .. " as key has no order", 3)
        end
    end
end

function globals.next(t, key)
    if is_replicated and key == nil and raw_type(t) == "table" then
        expect_order(t)
    end
    return raw_next(behind[t] or t, key)
end

function globals.pairs(t)
    if raw_type(t) ~= "table" then
        raw_error("bad argument #1 to 'pairs' (table expected, got " .. raw_type(t) .. ")", 2)
    end
    -- What is behind a protected table stays there, and where there are copies each look asks for an order.
    if is_replicated or behind[t] then
        return globals.next, t, nil
    end
    return raw_next, t, nil
end

function globals.rawget(t, key)
    return rawget(behind[t] or t, key)
end

function globals.rawset(t, key, value)
    if behind[t] then
        fail("ERR " .. READONLY)
    end
    return rawset(t, key, value)
end

-- Where something lies in memory differs between copies as well: what a script wants to know of it gets a number.
local numbers, last_number = {}, 0

function globals.tostring(...)
    local text = raw_tostring(...)
    local kind = match(text, "^(%a+): 0x%x+$")
    if not kind or raw_type(...) == "string" then
        return text
    end
    if not numbers[(...)] then
        last_number = last_number + 1
        numbers[(...)] = last_number
    end
    return string.format("%s: 0x%014x", kind, numbers[(...)])
end

-- Of an error that has a text beside other things, `pcall` gives the text.
local function told(ok, result, ...)
    if not ok and raw_type(result) == "table" and raw_type(rawget(result, "err")) == "string" then
        result = rawget(result, "err")
    end
    return ok, result, ...
end

function globals.pcall(...)
    return told(caught(raw_pcall(...)))
end

-- Nothing is counted while an error is handled that came from counting: such a one is not for the script.
function globals.xpcall(f, handler)
    return caught(raw_xpcall(f, function(problem)
        return host.is_spent() and problem or handler(host.handled(problem))
    end))
end

function globals.collectgarbage()
    return 0
end

function globals.gcinfo()
    return 0
end

-- A string that a function was given; a number is one too.
local function text(value, position, name)
    if raw_type(value) == "string" then
        return value
    elseif raw_type(value) == "number" then
        return raw_tostring(value)
    end
    local problem = "bad argument #" .. position .. " to '" .. name .. "' (string expected, got " .. raw_type(value) .. ")"
    raw_error(problem, 3)
end

local strings = copy(string)
strings.dump, strings.gfind = nil, nil
local find, first_match = checked(host.pattern.find, complain), checked(host.pattern.match, complain)
local scan = checked(host.pattern.scan, complain)

function strings.find(s, pattern, from, plain)
    return find(text(s, 1, "find"), text(pattern, 2, "find"), from, plain)
end

function strings.match(s, pattern, from)
    return first_match(text(s, 1, "match"), text(pattern, 2, "match"), from)
end

function strings.gmatch(s, pattern)
    s, pattern = text(s, 1, "gmatch"), text(pattern, 2, "gmatch")
    local from = 1
    local function pass(first, last, ...)
        if first then
            from = last + (last < first and 2 or 1)
        end
        return ...
    end
    return function()
        return pass(scan(s, pattern, from, false))
    end
end

-- The parts of a replacement: texts, and numbers of captures.
local function parts_of(replacement)
    local parts, from = {}, 1
    for at in string.gmatch(replacement, "()%%") do
        if at >= from then
            local sign = sub(replacement, at + 1, at + 1)
            parts[#parts + 1] = sub(replacement, from, at - 1)
            parts[#parts + 1] = tonumber(sign) or sign
            from = at + 2
        end
    end
    parts[#parts + 1] = sub(replacement, from)
    return parts
end

function strings.gsub(s, pattern, by, most)
    s, pattern = text(s, 1, "gsub"), text(pattern, 2, "gsub")
    local kind, parts = raw_type(by), nil
    if kind == "string" or kind == "number" then
        parts = parts_of(raw_tostring(by))
    elseif kind ~= "function" and kind ~= "table" then
        raw_error("bad argument #3 to 'gsub' (string/function/table expected)", 2)
    end
    local pieces, from, count = {}, 1, 0
    most = tonumber(most) or #s + 1

    -- Takes a match; whether there may be another.
    local function replace(first, last, ...)
        if not first then
            return false
        end
        count = count + 1
        pieces[#pieces + 1] = sub(s, from, first - 1)
        if parts then
            for _, part in ipairs(parts) do
                if part == 0 then
                    part = sub(s, first, last)
                elseif raw_type(part) == "number" then
                    part = select(part, ...) or complain("invalid capture index")
                end
                pieces[#pieces + 1] = part
            end
        else
            local new
            if kind == "function" then
                new = by(...)
            else
                new = by[(...)]
            end
            if new and raw_type(new) ~= "string" and raw_type(new) ~= "number" then
                complain("invalid replacement value (a " .. raw_type(new) .. ")")
            end
            pieces[#pieces + 1] = new or sub(s, first, last)
        end
        from = last + 1
        if last < first then
            pieces[#pieces + 1] = sub(s, first, first)
            from = first + 1
        end
        return sub(pattern, 1, 1) ~= "^"
    end

    while count < most and replace(scan(s, pattern, from, true)) do
    end
    pieces[#pieces + 1] = sub(s, from)
    return concat(pieces), count
end

function strings.rep(s, count)
    s, count = text(s, 1, "rep"), tonumber(count) or text(nil, 2, "rep")
    work(#s * count / 16)
    return s == "" and s or string.rep(s, count)
end

local string_type = getmetatable("")
string_type.__index = strings
string_type.__metatable = shared({})

local tables = copy(table)
local insert, remove, sort = table.insert, table.remove, table.sort

function tables.insert(t, ...)
    if behind[t] then
        refuse()
    end
    if select("#", ...) == 2 and raw_type(t) == "table" then
        work(#t - (tonumber((...)) or 0))
    end
    return insert(t, ...)
end

function tables.remove(t, place)
    if behind[t] then
        refuse()
    end
    if place and raw_type(t) == "table" then
        work(#t - (tonumber(place) or 0))
    end
    return remove(t, place)
end

function tables.sort(t, is_less)
    if behind[t] then
        refuse()
    end
    if raw_type(t) == "table" then
        work(#t * 16)
    end
    return sort(t, is_less)
end

function tables.concat(t, ...)
    if raw_type(t) == "table" then
        work(#t)
    end
    return concat(t, ...)
end

function tables.foreach(t, f)
    for key, value in globals.pairs(t) do
        local result = f(key, value)
        if result ~= nil then
            return result
        end
    end
end

function tables.foreachi(t, f)
    for index = 1, #t do
        local result = f(index, t[index])
        if result ~= nil then
            return result
        end
    end
end

function tables.maxn(t)
    local most = 0
    for key in raw_next, t do
        if raw_type(key) == "number" and key > most then
            most = key
        end
    end
    return most
end

local coroutines = copy(coroutine)
local create, wrap, resume = coroutine.create, coroutine.wrap, coroutine.resume

function coroutines.create(f)
    host.spend_coroutine()
    return create(f)
end

function coroutines.wrap(f)
    host.spend_coroutine()
    return wrap(f)
end

function coroutines.resume(...)
    return caught(resume(...))
end

local maths = copy(math)
for name, f in pairs(library(host.math, complain)) do
    maths[name] = f
end

globals.string, globals.table, globals.coroutine, globals.math = shared(strings), shared(tables), shared(coroutines), shared(maths)
globals.os = shared({ clock = host.clock })
for _, name in ipairs({ "cjson", "cmsgpack", "struct", "bit" }) do
    globals[name] = shared(library(host[name], complain))
end

local redis = library(host.redis, function(failure)
    fail("ERR " .. failure)
end)

local function expect_call(name)
    if register then
        raw_error("Script attempted to access nonexistent global variable '" .. name .. "'", 3)
    end
end

function redis.pcall(...)
    expect_call("pcall")
    local failure, result = answer(...)
    if failure then
        return { err = failure }
    end
    return result
end

function redis.call(...)
    expect_call("call")
    local failure, result = answer(...)
    if failure then
        fail(failure)
    end
    return result
end

function redis.acl_check_cmd(...)
    local allowed = redis.call("acl_check_cmd", ...)
    return allowed == 1
end

local function reply(field, prefix)
    return function(text, ...)
        if raw_type(text) ~= "string" or select("#", ...) > 0 then
            fail("ERR wrong number or type of arguments")
        end
        return { [field] = prefix(text) }
    end
end
redis.status_reply = reply("ok", function(text) return text end)
redis.error_reply = reply("err", function(text)
    return match(text, "^-?(%S+ .*)$") or "ERR " .. match(text, "^-?(.*)$")
end)

local FLAGS = {
    ["no-writes"] = true, ["allow-oom"] = true, ["allow-stale"] = true, ["no-cluster"] = true,
    ["allow-cross-slot-keys"] = true,
}

-- What `register_function` was given by name, or in order.
local function about_function(first, ...)
    local count = select("#", ...)
    if count > 0 then
        if count > 1 then
            fail("ERR wrong number of arguments to redis.register_function")
        end
        return { function_name = first, callback = (...), flags = {} }
    elseif raw_type(first) ~= "table" then
        fail("ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments).")
    end
    local about = { flags = {} }
    for name, value in pairs(first) do
        if name ~= "function_name" and name ~= "callback" and name ~= "flags" and name ~= "description" then
            fail("ERR unknown argument given to redis.register_function")
        end
        about[name] = value
    end
    return about
end

function redis.register_function(...)
    if not register then
        fail("ERR redis.register_function can only be called on FUNCTION LOAD command")
    end
    local about = about_function(...)
    local name, by_order = about.function_name, select("#", ...) > 1
    if name == nil then
        fail("ERR redis.register_function must get a function name argument")
    elseif raw_type(name) ~= "string" then
        fail("ERR " .. (by_order and "first argument to redis.register_function" or "function_name argument given to redis.register_function") .. " must be a string")
    elseif about.callback == nil and not by_order then
        fail("ERR redis.register_function must get a callback argument")
    elseif raw_type(about.callback) ~= "function" then
        fail("ERR " .. (by_order and "second argument to redis.register_function" or "callback argument given to redis.register_function") .. " must be a function")
    elseif raw_type(about.flags) ~= "table" then
        fail("ERR flags argument to redis.register_function must be a table representing function flags")
    elseif not match(name, "^[%w_]+$") then
        fail("ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long")
    end
    for _, flag in ipairs(about.flags) do
        if not FLAGS[flag] then
            fail("ERR unknown flag given")
        end
    end
    register(about)
end
globals.redis = shared(redis)

local function missing(_, name)
    raw_error("Script attempted to access nonexistent global variable '" .. globals.tostring(name) .. "'", 2)
end
setmetatable(globals, { __index = missing })
local environment = shared(globals)
globals._G = environment

-- What is loaded sees the same, and can only be text.
local load_text = host.load
function globals.loadstring(text, name)
    return load_text(text, name, environment)
end

function globals.load(pieces, name)
    local text = {}
    for piece in pieces do
        if piece == "" then
            break
        end
        text[#text + 1] = piece
    end
    return load_text(concat(text), name, environment)
end

-- An error that a script didn't catch: its text, and the line where it happened.
local function explain(problem)
    if raw_type(problem) == "table" then
        return { err = rawget(problem, "err"), line = rawget(problem, "line") or line() }
    end
    return { text = problem, line = line() }
end

-- Runs a script, or the function of that name of a library; whether it came to its end, and its result or its error. A
-- library's text runs for each call: what it keeps in its variables would differ between threads, and between copies.
local function run(script, name, has_copies, keys, arguments)
    is_replicated = has_copies
    last_number = 0
    local f = script
    if name then
        f = function()
            local found
            register = function(about)
                found = about.function_name == name and about.callback or found
            end
            script()
            register = nil
            return found(keys, arguments)
        end
    else
        globals.KEYS, globals.ARGV = keys, arguments
    end
    local ok, result = raw_xpcall(f, explain)
    register = nil
    globals.KEYS, globals.ARGV = nil, nil
    -- Here, or the next script would be charged for it, and not on every copy.
    if last_number > 0 then
        numbers = {}
    end
    return ok, result
end

-- The functions that a library registers, as `about_function` has them; or its error, as `run` gives it.
local function functions_of(library)
    local functions, known = {}, {}
    register = function(about)
        if known[about.function_name] then
            fail("ERR Function already exists in the library")
        end
        known[about.function_name] = true
        functions[#functions + 1] = about
    end
    local ok, problem = raw_xpcall(library, explain)
    register = nil
    return ok, ok and functions or problem
end

return environment, run, functions_of
