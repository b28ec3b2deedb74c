use strict;
use warnings;
use Test::More;
use Time::HiRes qw(alarm);
use Muster;

my $queue = Muster->new(cores => 2);
my $id = $queue->submit('cat in; echo $N $MEMORY >&2; exit 3', buffers => { in => "a\0\xff" }, env => { N => 5 }, memory => 2**27, tag => 7);
my $result = $queue->wait;
is_deeply [ map { $result->$_ } qw(id ok exit_code output errors tag) ], [ $id, 0, 3, "a\0\xff", "5 128\n", 7 ];

$queue->submit([ 'echo', '$(x); y', 1 ]);
is $queue->wait->output, "\$(x); y 1\n", 'no shell reads a list';
like eval { $queue->submit('true', inputs => ['absent']) } // $@, qr/absent/;
like eval { $queue->submit('true', colour => 1) }          // $@, qr/no option colour/;

$id = $queue->submit('sleep 1000');
ok !$queue->wait(0.01);
local $SIG{ALRM} = sub { die "alarm\n" };
is eval { alarm 0.05; $queue->wait } // $@, "alarm\n";

my $child = fork or exit(eval { $queue->flush; 1 } // $@ !~ /fork/);
waitpid $child, 0;
is $?, 0, 'a forked process gets an error';

$queue->cancel($id);
is $queue->wait->kind, 'cancelled';
ok !$queue->wait;
is_deeply [ @{ $queue->stats }{qw(submitted failed cores)} ], [ 3, 2, 2 ];
done_testing;
