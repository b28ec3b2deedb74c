package Muster;

use strict;
use warnings;
use Carp qw(croak);
use List::Util qw(min);
use Time::HiRes qw(clock_gettime CLOCK_MONOTONIC);
use muster_core;

# Perl runs the handlers of signals between calls, so no call waits longer.
my $WAIT_SECONDS = 0.2;
my @RESULT_FIELDS = qw(id ok exit_code kind detail tag output errors site worker attempts seconds cpu_seconds memory_bytes);

sub new {
    my ($class, %options) = @_;
    my ($cores, $project, $port) = delete @options{qw(cores project port)};
    croak "unknown option $_: there are cores, project and port" for sort keys %options;
    return $class->_wrap(muster_core::muster_queue_local($cores // 0)) unless defined($project // $port);
    my $self = $class->_wrap(muster_core::muster_queue_listen($project, $port // 0));
    _check(muster_core::muster_add_workers($self->{queue}, 1, $cores)) if $cores;
    return $self;
}

sub connect {
    my ($class, $project) = @_;
    return $class->_wrap(muster_core::muster_queue_connect("$project"));
}

sub submit {
    my ($self, $command, %options) = @_;
    croak 'a task needs a command' unless defined $command;
    my $task = bless { task => muster_core::muster_task_create(ref $command ? undef : "$command") }, 'Muster::_Task';
    _check(muster_core::muster_task_add_word($task->{task}, "$_")) for ref $command ? @$command : ();
    _set($task->{task}, $_, $options{$_}) for grep { defined $options{$_} } sort keys %options;
    return _check(muster_core::muster_submit($self->{queue}, $task->{task}));
}

sub wait {
    my ($self, $seconds) = @_;
    my $end = clock_gettime(CLOCK_MONOTONIC) + (($seconds // -1) < 0 ? 'Inf' : $seconds);
    until (defined $self->{result}) {
        my $left = $end - clock_gettime(CLOCK_MONOTONIC);
        # Kept in the queue, so that a handler that dies loses no result.
        $self->{result} = muster_core::muster_wait($self->{queue}, $left > 0 ? min($left, $WAIT_SECONDS) : 0);
        my $code = muster_core::muster_error_code();
        return if $code == $muster_core::MUSTER_EMPTY || $code == $muster_core::MUSTER_TIMEOUT && $left <= 0;
        _check() if $code != $muster_core::MUSTER_TIMEOUT;
    }
    my $result = bless { map { $_ => $self->{result}{$_} } @RESULT_FIELDS }, 'Muster::Result';
    return (muster_core::muster_result_free(delete $self->{result}), $result)[-1];
}

sub cancel { _check(muster_core::muster_cancel($_[0]{queue}, $_[1])); return }
sub flush  { _check(muster_core::muster_flush($_[0]{queue}));         return }
sub port   { return _check(muster_core::muster_queue_port($_[0]{queue})) }

sub stats {
    my ($self) = @_;
    my $stats = muster_core::muster_stats->new;
    _check(muster_core::muster_get_stats($self->{queue}, $stats));
    return { map { $_ => $stats->{$_} } qw(submitted returned failed waiting running workers cores) };
}

# At the end of a program Perl frees objects in any order, so queues are closed before.
my %open_queues;
END { muster_core::muster_queue_free($_) for delete @open_queues{ keys %open_queues } }

sub close {
    my ($self) = @_;
    delete $self->{queue};
    muster_core::muster_queue_free(delete $open_queues{$self});
    return;
}

sub DESTROY                { $_[0]->close }
sub CLONE_SKIP             { 1 }
sub Muster::_Task::DESTROY { muster_core::muster_task_free($_[0]{task}) }

sub _wrap {
    my ($class, $queue) = @_;
    my $self = bless { queue => _check($queue) }, $class;
    $open_queues{$self} = $queue;
    return $self;
}

# Returns its argument, or dies if the last call has failed.
sub _check {
    croak muster_core::muster_error_text() if muster_core::muster_error_code();
    return $_[0];
}

sub _set {
    my ($task, $option, $value) = @_;
    if ($option =~ /^(input|output|buffer)s$/) {
        my $add = muster_core->can("muster_task_add_$1");
        my @files = ref $value eq 'HASH' ? map { [ "$value->{$_}", $_ ] } sort keys %$value : map { [ "$_", undef ] } ref $value ? @$value : $value;
        _check($add->($task, @$_)) for @files;
    } elsif ($option eq 'env') {
        _check(muster_core::muster_task_set_env($task, $_, "$value->{$_}")) for sort keys %$value;
    } else {
        my $set = muster_core->can("muster_task_set_$option") or croak "a task has no option $option";
        _check($set->($task, ref $value eq 'ARRAY' ? "@$value" : "$value"));
    }
    return;
}

for my $field (@RESULT_FIELDS) {
    no strict 'refs';
    *{"Muster::Result::$field"} = sub { $_[0]{$field} };
}

1;

__END__

=head1 NAME

Muster - run a program thousands of times, on this host and on clusters

=head1 SYNOPSIS

    my $queue = Muster->new;    # or Muster->connect('project')
    $queue->submit([ 'gzip', $_ ], inputs => [$_], outputs => ["$_.gz"], tag => $_) for @ARGV;
    while (my $result = $queue->wait) {
        warn $result->tag, ': ', $result->errors unless $result->ok;
    }

=head1 DESCRIPTION

All methods and options are in F<share/doc/muster/perl.md>. A method that fails dies with a sentence.

=cut
