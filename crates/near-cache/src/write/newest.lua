-- KEYS: a key, its record. ARGV: time, writer, number, version, time to live (0 removes the key), value.
local clock = redis.call('time')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
if #ARGV == 0 then return {'clock', now} end
local time, writer, number = tonumber(ARGV[1]), ARGV[2], tonumber(ARGV[3])
local version = redis.call('version', KEYS[1])
local record = redis.call('get', KEYS[2]) or ''
local last_time, last_writer, last_number, last_version = record:match('^(%d+) (%x+) (%d+) (%S+)$')
last_time, last_number = tonumber(last_time), tonumber(last_number)
if last_writer == writer then
  if number == last_number and version == last_version then return {'written', now} end
  if number <= last_number then return {'older', now} end
  time = math.max(time, last_time)
elseif last_time and time < last_time and last_time <= now then
  return {'older', now}
end
if version ~= last_version and version ~= ARGV[4] and ARGV[4] ~= 'any' then
  redis.call('del', KEYS[1])
  return {'removed', now}
end
if ARGV[5] == '0' then redis.call('del', KEYS[1]) else redis.call('set', KEYS[1], ARGV[6], 'px', ARGV[5]) end
record = string.format('%.0f %s %s %s', math.min(time, now), writer, ARGV[3], redis.call('version', KEYS[1]))
redis.call('set', KEYS[2], record, 'px', 600000)
return {'written', now}
