# Names a task's files in its sandbox. Work Queue's Perl module keeps the directories of a path, but a script
# may also use the base name. This module makes both kinds of script work.
package Work_Queue::BaseNames;

use strict;
use warnings;
use File::Basename qw(basename dirname);
use File::Spec::Functions qw(canonpath);
use work_queue;

# Returns the name in the sandbox for a local path. A path that leads out of the sandbox loses its directories.
sub default_name {
    my ($path) = @_;
    return $path =~ m{^/|(^|/)\.\.(/|$)} ? basename($path) : canonpath($path);
}

# Returns the further inputs that make each input available under its base name, if that name is unique.
sub input_aliases {
    my ($files) = @_;
    my %directories = map { $_->{remote_name} =~ m{^([^/]+)/} ? ($1 => 1) : () } @$files;
    my @aliases = map { +{ %$_, original => $_->{remote_name}, remote_name => basename($_->{remote_name}) } }
        _with_unique_base_name($files, $WORK_QUEUE_INPUT);
    return grep { !$directories{ $_->{remote_name} } } @aliases;
}

# Extends a shell command so that an output which it writes under the base name is moved to its full name.
sub with_output_fallbacks {
    my ($command, $files) = @_;
    my %inputs = map { $_->{remote_name} => $_ } grep { $_->{type} == $WORK_QUEUE_INPUT } @$files;
    my @moves;
    for my $name (map { $_->{remote_name} } _with_unique_base_name($files, $WORK_QUEUE_OUTPUT)) {
        my ($full, $base, $directory) = map { _quote("./$_") } $name, basename($name), dirname($name);
        my $original = ($inputs{ basename($name) } // {})->{original};
        # A file that is also an input exists under both names, and the task has written the newer one.
        my $test = $inputs{$name} ? qq([ -n "\$(find $base -newer $full)" ]) : "[ ! -e $full ]";
        # An untouched input must not pass for a missing output.
        $test .= " && ! diff -rq $base " . _quote("./$original") if defined $original;
        push @moves, "[ -e $base ] && $test && mkdir -p $directory && rm -rf $full && mv $base $full";
    }
    return $command unless @moves && defined $command;
    return join "\n", '(eval ' . _quote($command) . ')', 'status=$?', 'exec > /dev/null 2>&1', @moves, 'exit $status';
}

# Returns the inputs or outputs that have directories in their default name, and share their base name with no other.
sub _with_unique_base_name {
    my ($files, $type) = @_;
    my %by_name = map { canonpath($_->{remote_name}) => $_ } grep { $_->{type} == $type } @$files;
    my @nested = grep { m{/} && $by_name{$_}{has_default_name} } sort keys %by_name;
    my %count;
    $count{ basename($_) }++ for @nested;
    return @by_name{ grep { $count{ basename($_) } == 1 && !$by_name{ basename($_) } } @nested };
}

sub _quote { return "'" . ($_[0] =~ s/'/'\\''/gr) . "'" }

1;
