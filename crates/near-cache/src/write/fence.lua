-- Stands before a script that writes KEYS[1], and takes its last two arguments: a version, and a deadline or 0.
do
  local deadline, expected = tonumber(ARGV[#ARGV]), ARGV[#ARGV - 1]
  ARGV[#ARGV] = nil
  ARGV[#ARGV] = nil
  local version = expected ~= '' and redis.call('version', KEYS[1])
  if version and version ~= expected then
    -- For a user who may not read the clock, no deadline is ever over.
    local clock = redis.pcall('time')
    local now = clock.err and 0 or clock[1] * 1000 + math.floor(clock[2] / 1000)
    if now >= deadline then return {'fenced', version, now} end
  end
end
