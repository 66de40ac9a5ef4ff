# Prints the tests of `program` whose class is `wanted`. Reads the program's --list output, and then tests/selection.txt.

function fail(message) {
    print "tests/selection.txt: " message >"/dev/stderr"
    status = 1
}

function classify(pattern, class,    regex, name, matches) {
    regex = "^" pattern
    gsub(/\*/, ".*", regex)
    for (name in classes) {
        if (name ~ regex) {
            classes[name] = class
            matches++
        }
    }
    if (!matches) fail(pattern " matches no test of " program)
}

NR == FNR {
    if (sub(/: test$/, "")) classes[$0] = "quick"
    next
}

/^#/ || NF == 0 { next }

# No script would run the tests of another class.
NF < 4 || ($1 " " $2) !~ /^((quick|deep) (suites|unit)|alone suites)$/ { fail("line " FNR " is invalid") }

$2 == program {
    for (field = 4; field <= NF; field++) classify($3 $field, $1)
}

END {
    for (name in classes) {
        if (classes[name] == wanted) {
            print name
            count++
        }
    }
    if (!count) fail("no test of " program " has the class " wanted)
    exit status
}
