local queue <close> = require("muster").new({ cores = 2 })

local id = queue:submit("cat in; echo $N $MEMORY >&2; exit 3", { buffers = { ["in"] = "a\0\xff" }, env = { N = 5 }, memory = 2 ^ 27, tag = 7 })
local result = queue:wait()
assert(result.id == id and result.ok == false and tostring(result.exit_code) == "3" and result.tag == "7")
assert(result.output == "a\0\xff" and result.errors == "5 128\n")

queue:submit({ "echo", "$(x); y", 1 })
assert(queue:wait().output == "$(x); y 1\n", "no shell reads a list")
assert(select(2, pcall(queue.submit, queue, "true", { inputs = { "absent" } })):find("absent"))
assert(select(2, pcall(queue.submit, queue, "true", { colour = 1 })):find("no option colour"))

id = queue:submit("sleep 1000")
assert(select(2, queue:wait(0.01)) == "timeout")
queue:cancel(id)
assert(queue:wait().kind == "cancelled" and select(2, queue:wait()) == "empty")
assert(queue:stats().submitted == 3 and queue:stats().failed == 2)
