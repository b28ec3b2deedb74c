# Converts pictures with ImageMagick on all cores: perl convert.pl png *.jpg
use strict;
use warnings;
use Muster;

my ($format, @pictures) = @ARGV;
my $queue = Muster->new;
for my $picture (@pictures) {
    my $converted = $picture =~ s{(\.[^./]*)?$}{.$format}r;
    $queue->submit([ 'convert', 'in', "out.$format" ], inputs => { in => $picture }, outputs => { "out.$format" => $converted }, tag => $picture);
}
while (my $result = $queue->wait) {
    printf STDERR "%s failed (%s %d): %s\n", $result->tag, $result->kind, $result->exit_code, $result->errors unless $result->ok;
}
my $failed = $queue->stats->{failed};
printf "%d converted, %d failed\n", @pictures - $failed, $failed;
exit($failed > 0);
