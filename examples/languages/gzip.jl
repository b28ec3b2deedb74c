# Compresses files on all cores: julia gzip.jl PREFIX/lib/libmuster.so FILE...
const lib = popfirst!(ARGS)
const Handle = Ptr{Cvoid}

"The first fields of `muster_result`."
struct Result
    id::Int64
    ok::Cint
    exit_code::Cint
end

check(value) = (@ccall lib.muster_error_code()::Cint) == 0 ? value : error(unsafe_string(@ccall lib.muster_error_text()::Cstring))

queue = check(@ccall lib.muster_queue_local(0::Cint)::Handle)
for file in ARGS
    task = check(@ccall lib.muster_task_create("gzip < in > out"::Cstring)::Handle)
    check(@ccall lib.muster_task_add_input(task::Handle, file::Cstring, "in"::Cstring)::Cint)
    check(@ccall lib.muster_task_add_output(task::Handle, (file * ".gz")::Cstring, "out"::Cstring)::Cint)
    check(@ccall lib.muster_submit(queue::Handle, task::Handle)::Int64)
    @ccall lib.muster_task_free(task::Handle)::Cvoid
end
for _ in ARGS
    found = check(@ccall lib.muster_wait(queue::Handle, (-1)::Cdouble)::Ptr{Result})
    result = unsafe_load(found)
    println(ARGS[result.id], ": exit code ", result.exit_code)
    @ccall lib.muster_result_free(found::Ptr{Result})::Cvoid
end
@ccall lib.muster_queue_free(queue::Handle)::Cvoid
