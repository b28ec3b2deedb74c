package Work_Queue;

use strict;
use warnings;
use Carp qw(carp croak);
use Exporter qw(import);
use List::Util qw(min);
use Time::HiRes qw(clock_gettime CLOCK_MONOTONIC);
use work_queue;
use Work_Queue::Task;

our @EXPORT = grep { /^\$|^cctools_/ } @work_queue::EXPORT;

# Perl runs the handlers of signals between calls, so no call waits longer.
my $WAIT_SECONDS = 0.2;

# At the end of a program Perl frees objects in any order, so queues are deleted before.
my %open_queues;
END { work_queue_delete($_) for delete @open_queues{ keys %open_queues } }

sub new {
    my $class = shift;
    my %options = @_ == 1 ? (port => @_) : @_;
    my $port = specify_port_range($options{port});
    my $queue = work_queue_create($port) or croak "no queue on port $port: $!";
    my $self = bless { queue => $queue, tasks => {}, shutdown => $options{shutdown} }, $class;
    $open_queues{$self} = $queue;
    my %methods = (name => 'specify_name', stats_log => 'specify_log', transactions_log => 'specify_transactions_log', debug_log => 'set_debug_log');
    $self->can($methods{$_})->($self, $options{$_}) for grep { $options{$_} } sort keys %methods;
    return $self;
}

sub DESTROY {
    my ($self) = @_;
    work_queue_shut_down_workers($open_queues{$self}, 0) if $self->{shutdown};
    work_queue_delete(delete $open_queues{$self});
}

sub CLONE_SKIP { 1 }

# Returns the port for a number, or for a range [low, high].
sub specify_port_range {
    my ($port) = @_;
    return $port // $WORK_QUEUE_DEFAULT_PORT unless ref $port;
    croak 'a range of ports is [low, high]' unless @$port == 2 && $port->[0] <= $port->[1];
    @ENV{qw(TCP_LOW_PORT TCP_HIGH_PORT)} = @$port;
    return 0;
}

sub submit {
    my ($self, $task) = @_;
    my $id = $task->_submit($self->{queue}) or croak "the task is not submitted: $!";
    $self->{tasks}{$id} = $task;
    return $id;
}

sub wait {
    my ($self, $seconds) = @_;
    my $end = clock_gettime(CLOCK_MONOTONIC) + (($seconds // -1) < 0 ? 'Inf' : $seconds);
    until (defined $self->{ended}) {
        my $left = $end - clock_gettime(CLOCK_MONOTONIC);
        # Kept in the queue, so that a handler that dies loses no task.
        $self->{ended} = work_queue_wait_seconds($self->{queue}, $left > 0 ? min($left, $WAIT_SECONDS) : 0);
        last if $left <= 0 || $self->empty;
    }
    my $id = defined $self->{ended} ? $self->{ended}{taskid} : 0;
    return (delete $self->{ended}, delete $self->{tasks}{$id})[-1];
}

sub empty             { return defined $_[0]{ended} ? 0 : work_queue_empty($_[0]{queue}) }
sub cancel_by_taskid  { return $_[0]->_take(work_queue_cancel_by_taskid($_[0]{queue}, $_[1])) }
sub cancel_by_tasktag { return $_[0]->_take(work_queue_cancel_by_tasktag($_[0]{queue}, "$_[1]")) }
sub _take             { return $_[1] && delete $_[0]{tasks}{ $_[1]{taskid} } }

sub unblock_host            { return defined $_[1] ? work_queue_unblock_host($_[0]{queue}, $_[1]) : work_queue_unblock_all($_[0]{queue}) }
sub blacklist_clear         { return shift->unblock_host(@_) }
sub estimate_capacity       { return $_[0]->stats->{capacity_tasks} }
sub activate_worker_waiting { return $_[0]->tune('wait-for-workers', $_[1]) }

# These work as methods and as functions.
sub set_debug_flag        { cctools_debug_flags_set("$_") for grep { !ref && $_ ne __PACKAGE__ } @_; return 1 }
sub set_debug_config_file { return cctools_debug_config_file("$_[-1]") }
sub set_debug_log         { set_debug_config_file(@_); return set_debug_flag('all') }

no strict 'refs';

# Methods that are a function of work_queue.h: its name, and the defaults of its arguments.
my %FUNCTIONS = (
    (map { $_ => [$_] } qw(name port hungry task_state tune activate_fast_abort activate_fast_abort_category block_host block_host_with_timeout)),
    (map { ("specify_$_" => ["specify_$_"]) }
        qw(algorithm catalog_server category_max_concurrent category_mode keepalive_interval keepalive_timeout log manager_mode min_taskid),
        qw(name num_tasks_left password password_file priority task_order transactions_log)),
    (map { $_ => [ $_, undef, 1 ] } qw(enable_monitoring enable_monitoring_full specify_draining_by_hostname)),
    (map { ("specify_${_}_preferred_connection" => ['manager_preferred_connection']) } qw(manager master)),
    blacklist                           => ['block_host'],
    blacklist_with_timeout              => ['block_host_with_timeout'],
    invalidate_cache_file               => [ 'invalidate_cached_file', undef, $WORK_QUEUE_FILE ],
    shutdown_workers                    => [ 'shut_down_workers', 0 ],
    specify_category_autolabel_resource => ['enable_category_resource'],
    specify_master_mode                 => ['specify_manager_mode'],
);
while (my ($method, $function) = each %FUNCTIONS) {
    my ($name, @defaults) = @$function;
    my $call = work_queue->can("work_queue_$name") or die "work_queue.h has no $name";
    *$method = sub {
        my $self = shift;
        return $call->($self->{queue}, (map { defined ? "$_" : undef } @_), @defaults[ @_ .. $#defaults ]);
    };
}

for my $method (qw(stats stats_hierarchy stats_category)) {
    *$method = sub {
        my ($self, @category) = @_;
        my $stats = work_queue::work_queue_stats->new;
        work_queue->can("work_queue_get_$method")->($self->{queue}, @category, $stats);
        return $stats;
    };
}

# Their last argument is a hash of resources.
for my $method (map { "specify_$_" } qw(max_resources min_resources category_max_resources category_min_resources category_first_allocation_guess)) {
    *$method = sub {
        my ($self, $resources) = (shift, pop);
        my $summary = work_queue::muster_rmsummary_create(-1);
        my @unknown = grep { !work_queue::muster_rmsummary_set($summary, $_, $resources->{$_}) } sort keys %$resources;
        work_queue->can("work_queue_$method")->($self->{queue}, @_, $summary) unless @unknown;
        work_queue::muster_rmsummary_delete($summary);
        croak "@unknown: no such resource" if @unknown;
        return;
    };
}

for my $method (qw(enable_monitoring_snapshots initialize_categories)) {
    *$method = sub { carp "$method is not supported by Muster: see specify_transactions_log and resources_measured"; return 0 };
}

1;

__END__

=head1 NAME

Work_Queue - run Perl scripts of Work Queue on Muster

=head1 DESCRIPTION

The methods of C<Work_Queue> and C<Work_Queue::Task> are those of Work Queue 7. What differs is in F<share/doc/muster/perl.md>.

=cut
