"""The Lua scripts that Redis runs for us, each of them atomically.

`READ` returns the cluster's keys, except the history and the workload report. Each comes with a *fingerprint*: a text
that is made from the end of a string, or from the names in a set. `WRITE` makes a list of changes, but only if the keys
that an action has read still have those fingerprints. A key of the wrong Redis type reads as absent.

The scripts interpret nothing. Python decides what a value means, with the same code that the simulation runs.
`reader.py` and `write_arguments.py` build the scripts' arguments.
"""

import hashlib
from dataclasses import dataclass

from rmqcluster.cluster.store.codec import VALUE_LIMIT_BYTES
from rmqcluster.cluster.store.fields import NAMES_LIMIT
from rmqcluster.cluster.store.keys import EVENTS_KEPT

FINGERPRINT_BYTES = 80  # only the end of a value is compared, which for a signed value holds the signature

# Helpers that precede every script. `text` reads a string and `names` a set; both also return its fingerprint.
_COMMON = f"""
local function ask(...)
  local found = redis.pcall(...)
  if type(found) ~= 'table' or not found.err then return found end
  if string.find(tostring(found.err), 'WRONGTYPE', 1, true) then return nil end
  return redis.call(...)  -- not the fault of the key: a missing permission must not read as an absent value
end

local function fingerprint(value)
  return #value .. (string.gsub(value, '[%c\\128-\\255]', '?'))
end

local function text(key)
  local value = ask('GETRANGE', key, 0, {VALUE_LIMIT_BYTES})
  if not value then return '', 'another type' end
  return value, value == '' and '' or fingerprint(string.sub(value, -{FINGERPRINT_BYTES}))
end

local function names(key)
  local found = ask('SMEMBERS', key)
  if not found then return {{}}, 'another type' end
  table.sort(found)
  return found, #found == 0 and '' or fingerprint(table.concat(found, ' '))
end
"""


@dataclass(frozen=True, slots=True)
class Script:
    """A script's source, and the SHA-1 digest by which EVALSHA calls it."""

    text: str
    digest: str


def _script(body: str) -> Script:
    text = _COMMON + body
    return Script(text, hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest())


# Returns Redis' time, the sets of node names, and the string keys of the cluster and of each node in those sets.
READ = _script(f"""
-- ARGV: how many sets; their keys; how many texts; their keys; the two ends of a node's keys; nodes to look at besides
local at = 1
local function take()
  at = at + 1
  return ARGV[at - 1]
end
local sets, texts, wanted, seen = {{}}, {{}}, {{}}, {{}}
local function want(name)
  if not seen[name] and #wanted < {NAMES_LIMIT} and string.match(name, '^[%w_][%w_-]*@[%w_][%w_.-]*$') then
    seen[name] = true
    table.insert(wanted, name)
  end
end
for _ = 1, tonumber(take()) do
  local key = take()
  local found, print = names(key)
  table.insert(sets, {{key, found, print}})
end
for _ = 1, tonumber(take()) do
  local key = take()
  table.insert(texts, {{key, text(key)}})
end
local before, parts = take(), {{}}
for _ = 1, tonumber(take()) do table.insert(parts, take()) end
while at <= #ARGV do want(take()) end
for _, set in ipairs(sets) do
  for _, name in ipairs(set[2]) do want(name) end
end
for _, name in ipairs(wanted) do
  for _, part in ipairs(parts) do
    local key = before .. name .. part
    table.insert(texts, {{key, text(key)}})
  end
end
-- One string for each key, the value last: the client's cost grows with the number of elements.
for index, found in ipairs(texts) do
  local key, value, print = found[1], found[2], found[3]
  texts[index] = key .. '\\n' .. print .. '\\n' .. (print == '' and -2 or redis.call('PTTL', key)) .. '\\n' .. value
end
return {{redis.call('TIME'), sets, texts}}
""")

# Returns the value and the remaining TTL of one key that is too large for `READ`: the workload report.
READ_LARGE = _script("""
-- ARGV: a key; how many of its bytes to read at most
return {ask('GETRANGE', ARGV[1], 0, ARGV[2]) or '', redis.call('PTTL', ARGV[1])}
""")

# Compares the fingerprints (the "looks"), and returns 0 if one differs. Otherwise it makes the changes and returns 1.
WRITE = _script(f"""
-- ARGV: how many looks; kind, key and fingerprint of each; then changes: a command, how many arguments, the arguments
local at = 1
local function take()
  at = at + 1
  return ARGV[at - 1]
end
for _ = 1, tonumber(take()) do
  local kind, key, before = take(), take(), take()
  local now
  if kind == 'names' then _, now = names(key)
  elseif kind == 'text' then _, now = text(key)
  else now = select(2, text(key)) == '' and '' or 'there' end
  if now ~= before then return 0 end
end
while at <= #ARGV do
  local command, arguments = take(), {{}}
  for _ = 1, tonumber(take()) do table.insert(arguments, take()) end
  if command ~= 'XADD' then
    redis.call(command, unpack(arguments))
  else
    local added = redis.pcall('XADD', arguments[1], 'MAXLEN', '~', {EVENTS_KEPT}, '*', unpack(arguments, 2))
    local trouble = type(added) == 'table' and tostring(added.err) or ''
    -- Another type of value, or a stream whose last possible ID is taken: nothing can follow there.
    if string.find(trouble, 'WRONGTYPE', 1, true) or string.find(trouble, ' ID', 1, true) then
      redis.call('DEL', arguments[1])
    end
    if trouble ~= '' then
      redis.call('XADD', arguments[1], 'MAXLEN', '~', {EVENTS_KEPT}, '*', unpack(arguments, 2))
    end
  end
end
return 1
""")

# Replaces all entries of a stream and keeps their IDs, or returns 0 if an entry was added since they were read.
REWRITE = _script("""
-- ARGV: a stream; the ID of its last entry; then all entries, oldest first: ID, how many texts, the texts
local last = redis.call('XREVRANGE', ARGV[1], '+', '-', 'COUNT', 1)[1]
if not last or last[1] ~= ARGV[2] then return 0 end
redis.call('DEL', ARGV[1])
local at = 3
while at <= #ARGV do
  local count = tonumber(ARGV[at + 1])
  redis.call('XADD', ARGV[1], ARGV[at], unpack(ARGV, at + 2, at + 1 + count))
  at = at + 2 + count
end
return 1
""")

# Runs the commands of the other scripts, except TIME and XREVRANGE, on a spare key. It fails with the name of the
# first one that Redis refuses.
TRY_COMMANDS = _script("""
-- ARGV: a key that nothing uses. It is absent afterwards, whichever command fails: DEL is tried before it is needed.
local key = ARGV[1]
for _, call in ipairs({
  {'SET', key, 'x', 'XX'}, {'DEL', key}, {'GETRANGE', key, 0, 0}, {'PTTL', key}, {'SMEMBERS', key}, {'SREM', key, 'x'},
  {'SADD', key, 'x'}, {'DEL', key}, {'XADD', key, '*', 'x', 'x'}, {'DEL', key},
}) do
  local reply = redis.pcall(unpack(call))
  if type(reply) == 'table' and reply.err then return redis.error_reply(reply.err .. ' (' .. call[1] .. ')') end
end
return 1
""")
