# Builds the package in this directory against the libmuster below MUSTER_PREFIX; by default the one that it came with.
use strict;
use warnings;
use Cwd qw(abs_path);
use ExtUtils::MakeMaker;

my $prefix = abs_path($ENV{MUSTER_PREFIX} // '../../../..');
my ($module) = map { s/_wrap\.c$//r } glob '*_wrap.c';
WriteMakefile(
    NAME             => $module,
    VERSION          => '@VERSION@',
    MIN_PERL_VERSION => '5.026',
    OBJECT           => "${module}_wrap.o",
    OPTIMIZE         => '-O1',
    INC              => qq(-I"$prefix/include" -I"$prefix/include/cctools"),
    dynamic_lib      => { OTHERLDFLAGS => qq(-L"$prefix/lib" -Wl,-rpath,"$prefix/lib" -Wl,--no-as-needed -lmuster -ldttools) },
);
