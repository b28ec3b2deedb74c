# Compresses files on all cores: Rscript gzip.R PREFIX/lib/libmuster.so FILE...
arguments <- commandArgs(trailingOnly = TRUE)
dyn.load(arguments[1])
files <- arguments[-1]
packed <- paste0(files, ".gz")
lines <- paste("gzip <", shQuote(basename(files)), ">", shQuote(basename(packed)))
codes <- .C("muster_run_all", project = "", length(files), lines, files, packed, codes = integer(length(files) + 1))$codes
if (codes[1] != 0) stop("error ", codes[1], " of muster.h")
cat(sprintf("%s: exit code %d\n", files, codes[-1]), sep = "")
