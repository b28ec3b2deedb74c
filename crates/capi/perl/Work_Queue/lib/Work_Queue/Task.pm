package Work_Queue::Task;

use strict;
use warnings;
use Carp qw(croak);
use work_queue;
use Work_Queue::BaseNames;

sub new        { return bless { task => work_queue_task_create(defined $_[1] ? "$_[1]" : undef) }, $_[0] }
sub clone      { return bless { task => work_queue_task_clone($_[0]{task}), files => [ @{ $_[0]{files} // [] } ] }, ref $_[0] }
sub DESTROY    { work_queue_task_delete($_[0]{task}) unless ${^GLOBAL_PHASE} eq 'DESTRUCT' }
sub CLONE_SKIP { 1 }

sub specify_input_file   { my $self = shift; return $self->specify_file(_named(@_), type => $WORK_QUEUE_INPUT) }
sub specify_output_file  { my $self = shift; return $self->specify_file(_named(@_), type => $WORK_QUEUE_OUTPUT) }
sub specify_file         { return shift->_add(file         => [qw(local_name remote_name type flags)],                     @_) }
sub specify_file_piece   { return shift->_add(file_piece   => [qw(local_name remote_name start_byte end_byte type flags)], @_) }
sub specify_directory    { return shift->_add(directory    => [qw(local_name remote_name type flags recursive)],           @_) }
sub specify_file_command { return shift->_add(file_command => [qw(cmd remote_name type flags)],                            @_) }
sub specify_buffer       { return shift->_add(buffer       => [qw(buffer remote_name flags)],                              @_) }

sub specify_snapshot_file { return work_queue_specify_snapshot_file($_[0]{task}, $_[1]) }
sub result_str            { return work_queue_result_str($_[0]->result) }

sub specify_environment_variable {
    my ($self, $name, $value) = @_;
    return work_queue_task_specify_environment_variable($self->{task}, $name, defined $value ? "$value" : undef);
}

# A single argument is the local name.
sub _named { return @_ == 1 ? (local_name => @_) : @_ }

# Calls a function that adds a file, with the named arguments in its order.
sub _add {
    my ($self, $function, $order, @given) = @_;
    my %file = _named(@given);
    $file{$_} ||= 0 for qw(type flags start_byte end_byte recursive);
    $file{flags} |= $WORK_QUEUE_FAILURE_ONLY if $file{failure_only};
    $file{has_default_name} = !defined $file{remote_name};
    $file{remote_name} //= Work_Queue::BaseNames::default_name($file{local_name}) if defined $file{local_name};
    my @arguments = map { '' . ($file{$_} // croak "specify_$function needs $_") } @$order;
    work_queue->can("work_queue_task_specify_$function")->($self->{task}, @arguments) or return 0;
    push @{ $self->{files} }, { %file, function => $function, order => $order };
    return 1;
}

# Submits the task to a queue of work_queue.h, and returns its ID, or 0 on an error.
sub _submit {
    my ($self, $queue) = @_;
    my $files = $self->{files} //= [];
    $self->_add(@$_{qw(function order)}, %$_) for Work_Queue::BaseNames::input_aliases($files);
    my $command = $self->command;
    work_queue_task_specify_command($self->{task}, Work_Queue::BaseNames::with_output_fallbacks($command, $files));
    my $id = work_queue_submit($queue, $self->{task});
    work_queue_task_specify_command($self->{task}, $command);
    return $id;
}

no strict 'refs';

for my $name (
    qw(algorithm category command cores disk end_time feature gpus max_retries memory monitor_output preferred_host priority),
    qw(running_time running_time_max running_time_min tag)
) {
    my $call = work_queue->can("work_queue_task_specify_$name") or die "work_queue.h cannot specify $name";
    my $is_whole = $name =~ /time|memory|disk/;
    *{"specify_$name"} = sub { return $call->($_[0]{task}, $is_whole ? sprintf('%.0f', $_[1]) : "$_[1]") };
}

# Methods that return a field of the structure.
my %FIELDS = (
    (map { $_ => $_ }
        qw(tag category priority output return_status result host hostname time_app_delay total_bytes_received total_bytes_sent),
        qw(total_bytes_transferred total_transfer_time cmd_execution_time total_cmd_execution_time)),
    (map { $_ => "time_$_" } map { ("${_}_start", "${_}_finish") } qw(send_input execute_cmd receive_output)),
    algorithm         => 'worker_selection_algorithm',
    command           => 'command_line',
    commit_time       => 'time_committed',
    finish_time       => 'time_task_finish',
    id                => 'taskid',
    submit_time       => 'time_task_submit',
    total_submissions => 'try_count',
);
while (my ($method, $field) = each %FIELDS) {
    *$method = sub { return $_[0]{task}{$field} };
}

# These return a copy, which outlives the task.
my @SUMMARY_FIELDS = grep { !/^snapshots$/ } map { /^swig_(\w+)_get$/ } keys %work_queue::rmsummary::;

sub _copy {
    my ($value) = @_;
    return ref $value ? { map { $_ => _copy($value->{$_}) } @SUMMARY_FIELDS } : $value;
}

for my $method (qw(resources_measured resources_requested resources_allocated)) {
    *$method = sub { return _copy($_[0]{task}{$method}) };
}

1;
