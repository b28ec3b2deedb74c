--- Runs a program thousands of times, on this host and on clusters. The manual is share/doc/muster/lua.md.
local core = require("muster_core")

-- Lua notices Ctrl-C between calls, so no call waits longer.
local WAIT_SECONDS <const> = 0.2
local RESULT_FIELDS <const> = "id exit_code kind detail tag output errors site worker attempts seconds cpu_seconds memory_bytes"
local STATS_FIELDS <const> = "submitted returned failed waiting running workers cores"
local ADD <const> = { inputs = core.muster_task_add_input, outputs = core.muster_task_add_output, buffers = core.muster_task_add_buffer }

---@class muster.Queue
local Queue = {}
Queue.__index = Queue

--- Returns its argument, or raises the error of the last call.
---@generic T
---@param value T
---@return T
local function check(value)
  if core.muster_error_code() ~= core.MUSTER_OK then error(core.muster_error_text(), 3) end
  return value
end

---@param structure userdata
---@param fields string
---@return table
local function copy(structure, fields)
  local values = {}
  for name in fields:gmatch("%S+") do values[name] = structure[name] end
  return values
end

---@param task userdata
---@param option string
---@param value any
local function set(task, option, value)
  if ADD[option] then
    for name, source in pairs(type(value) == "table" and value or { value }) do
      check(ADD[option](task, source, type(name) == "string" and name or nil))
    end
  elseif option == "env" then
    for name, text in pairs(value) do check(core.muster_task_set_env(task, name, tostring(text))) end
  else
    local setter = core["muster_task_set_" .. option] or error("a task has no option " .. option, 3)
    check(setter(task, type(value) == "table" and table.concat(value, " ") or value))
  end
end

--- Submits a line for the shell, or a list of words that no shell reads.
---@param command string|string[]
---@param options? table
---@return integer id
function Queue:submit(command, options)
  local is_list = type(command) == "table"
  local task = core.muster_task_create(not is_list and command or nil)
  local _ <close> = setmetatable({}, { __close = function() core.muster_task_free(task) end })
  for _, word in ipairs(is_list and command or {}) do check(core.muster_task_add_word(task, tostring(word))) end
  for option, value in pairs(options or {}) do set(task, option, value) end
  return check(core.muster_submit(self.handle, task))
end

--- Returns the next result; without one, nil and "timeout" or "empty".
---@param seconds? number
---@return table? result
---@return string? reason
function Queue:wait(seconds)
  local left = seconds and seconds >= 0 and seconds or math.huge
  repeat
    local found = core.muster_wait(self.handle, math.min(left, WAIT_SECONDS))
    if found then
      local result = copy(found, RESULT_FIELDS)
      result.ok = found.ok == 1
      core.muster_result_free(found)
      return result
    end
    if core.muster_error_code() == core.MUSTER_EMPTY then return nil, "empty" end
    if core.muster_error_code() ~= core.MUSTER_TIMEOUT then check() end
    left = left - WAIT_SECONDS
  until left <= 0
  return nil, "timeout"
end

--- Returns an iterator over all results to come.
---@return fun(): table?
function Queue:results()
  return function() return self:wait() end
end

---@param id integer
function Queue:cancel(id) check(core.muster_cancel(self.handle, id)) end

function Queue:flush() check(core.muster_flush(self.handle)) end

---@return integer
function Queue:port() return check(core.muster_queue_port(self.handle)) end

---@return table<string, integer>
function Queue:stats()
  local stats = core.muster_stats()
  check(core.muster_get_stats(self.handle, stats))
  return copy(stats, STATS_FIELDS)
end

function Queue:close()
  local handle = self.handle
  self.handle = nil
  core.muster_queue_free(handle)
end
Queue.__gc, Queue.__close = Queue.close, Queue.close

local muster = {}

--- Creates a queue with a worker on this host; with `project` or `port`, one that other workers connect to.
---@param options? { cores?: integer, project?: string, port?: integer }
---@return muster.Queue
function muster.new(options)
  options = options or {}
  for name in pairs(options) do
    if name ~= "cores" and name ~= "project" and name ~= "port" then error("unknown option " .. name .. ": there are cores, project and port", 2) end
  end
  if not (options.project or options.port) then return setmetatable({ handle = check(core.muster_queue_local(options.cores or 0)) }, Queue) end
  local queue = setmetatable({ handle = check(core.muster_queue_listen(options.project, options.port or 0)) }, Queue)
  if options.cores then check(core.muster_add_workers(queue.handle, 1, options.cores)) end
  return queue
end

--- Creates a queue at a running master, given by its project or as HOST:PORT.
---@param project string
---@return muster.Queue
function muster.connect(project)
  return setmetatable({ handle = check(core.muster_queue_connect(project)) }, Queue)
end

return muster
