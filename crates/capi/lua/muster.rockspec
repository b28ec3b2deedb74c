rockspec_format = "3.0"
package = "muster"
version = "@VERSION@-1"
source = { url = "." }
description = { summary = "Run a program thousands of times, on this host and on clusters", license = "MIT OR Apache-2.0" }
dependencies = { "lua >= 5.4" }
external_dependencies = { MUSTER = { header = "muster.h", library = "muster" } }
build = {
  type = "builtin",
  modules = {
    muster = "muster.lua",
    muster_core = {
      sources = { "muster_core_wrap.c" },
      libraries = { "muster" },
      incdirs = { "$(MUSTER_INCDIR)" },
      libdirs = { "$(MUSTER_LIBDIR)" },
    },
  },
}
