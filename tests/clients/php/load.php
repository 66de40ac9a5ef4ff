<?php

// Runs the cells of phpredis and Predis, each in a process of its own. ../README.md describes the arguments and the
// output.

declare(strict_types=1);

require 'Predis/autoload.php';
require __DIR__ . '/libraries.php';

$paceFile = getcwd() . '/php.pace';
file_put_contents($paceFile, '200');
foreach (array_slice($argv, 1) as $name) {
    if (pcntl_fork() === 0) {
        runCell($name, $paceFile);
    }
}
while ($line = fgets(STDIN)) {
    file_put_contents("$paceFile.new", $line);
    rename("$paceFile.new", $paceFile);
}
