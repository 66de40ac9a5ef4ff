# Sums libFuzzer's -print_coverage for each of a target's source paths.
# The first file lists those paths below `root`. The second has lines like
#   COVERED_FUNC: hits: 3 edges: 5/9 NAME FILE:LINE
NR == FNR { paths[++count] = $0; next }
{
    start = index($0, root)
    file = substr($0, start + length(root))
    if (!start || file ~ /fuzz|simulator/) next
    split($5, edges, "/")
    for (i = 1; i <= count; i++) {
        if (index(file, paths[i]) != 1) continue
        functions[i]++
        reached[i] += $1 == "COVERED_FUNC:"
        covered[i] += edges[1]
        total[i] += edges[2]
        break
    }
}
END {
    for (i = 1; i <= count; i++) {
        printf "  %-38s %4d of %4d functions, %5d of %5d edges (%d %%)\n",
            paths[i], reached[i], functions[i], covered[i], total[i], total[i] ? 100 * covered[i] / total[i] : 0
    }
}
