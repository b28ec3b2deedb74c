use strict;
use warnings;
use Test::More;
use Time::HiRes qw(alarm);
use Work_Queue;

my $queue = Work_Queue->new(port => 0, name => 'perl');
my $worker = fork or exec qw(muster work_queue_worker --cores 1 --timeout 60 127.0.0.1), $queue->port;
END { local $?; kill TERM => $worker and waitpid $worker, 0 if $worker }

$queue->specify_category_max_resources(small => { memory => 100 });
my $task = Work_Queue::Task->new('cat in > out; echo $MEMORY; exit 2');
$task->specify_buffer(buffer => "a\0b", remote_name => 'in');
$task->specify_output_file('out');
$task->specify_category('small');
$task->specify_tag(7);
$task->specify_end_time((time + 1000) * 1e6);
is $queue->submit($task), 1;
is $queue->wait(60), $task;
is_deeply [ map { $task->$_ } qw(result result_str return_status output tag) ], [ $WORK_QUEUE_RESULT_SUCCESS, 'SUCCESS', 2, "100\n", 7 ];
is -s 'out', 3;
is $task->resources_allocated->{memory}, 100;

my $slow = $task->clone;
$slow->specify_command('sleep 1000');
$queue->submit($slow);
is $queue->wait(0), undef;
local $SIG{ALRM} = sub { die "alarm\n" };
is eval { alarm 0.05; $queue->wait } // $@, "alarm\n";
is $queue->cancel_by_tasktag(7), $slow;
ok $queue->empty && $queue->hungry && $queue->enable_monitoring;
is_deeply [ $queue->name, @{ $queue->stats }{qw(tasks_done tasks_cancelled)} ], [ 'perl', 1, 1 ];

ok cctools_debug_flags_set('all');
# Each case has a command, its output, and the contents of that output. The input is always from/x.
for my $case (
    [ 'mkdir -p to; rev from/x > to/x',           'to/x',   "ba\n" ],
    [ 'rev x > y # base names',                   'to/y',   "ba\n" ],
    [ 'rev from/x > x',                           'x',      "ba\n" ],
    [ 'true',                                     'none/x', '' ],
    [ 'sleep 0.1; sed -i s/a/c/ x',               'from/x', "cb\n" ],
    [ "sleep 0.1; sed -i 's/a/d/' from/x; exit 0", 'from/x', "db\n" ],
) {
    my ($command, $output, $contents) = @$case;
    system 'mkdir -p from to none; rm -f from/x; echo ab > from/x';
    my $nested = Work_Queue::Task->new($command);
    $nested->specify_input_file('from/x');
    $nested->specify_output_file($output);
    $queue->submit($nested);
    is $queue->wait(60)->command, $command;
    is scalar `cat $output 2> /dev/null`, $contents, $command;
}
done_testing;
