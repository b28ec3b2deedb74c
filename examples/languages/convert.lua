-- Converts pictures with ImageMagick on all cores: lua convert.lua png *.jpg
local muster = require("muster")

local format = table.remove(arg, 1)
local queue <close> = muster.new()
for _, picture in ipairs(arg) do
  local converted = picture:gsub("%.[^./]*$", "") .. "." .. format
  local out = "out." .. format
  queue:submit({ "convert", "in", out }, { inputs = { ["in"] = picture }, outputs = { [out] = converted }, tag = picture })
end
for result in queue:results() do
  if not result.ok then io.stderr:write(("%s failed (%s %d): %s\n"):format(result.tag, result.kind, result.exit_code, result.errors)) end
end
local failed = queue:stats().failed
print(("%d converted, %d failed"):format(#arg - failed, failed))
os.exit(failed == 0, true)
