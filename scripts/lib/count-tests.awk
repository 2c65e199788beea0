# Reads a step's log, and prints how many tests passed, failed and were skipped. `status` is the step's exit code.

# cargo test and cargo-nextest. What nextest calls skipped is what its filter leaves to another step.
/^test result: / || /^ +Summary \[/ {
    reports = is_rust = 1
    for (i = 2; i <= NF; i++) {
        if ($i ~ /^passed/) good += $(i-1)
        if ($i ~ /^(failed|timed|exec)/) bad += $(i-1)
        if ($i == "ignored;") skipped += $(i-1)
    }
}
/^[0-9]+ passed, [0-9]+ failed/ { reports = 1; good += $1; bad += $3; if ($6 ~ /^skipped/) summed += $5 }
/SKIPPED / { said++ }
# A fault campaign lists the kinds that this machine cannot do.
/^skipped, as / && !/must be asked for|only with --durability/ { skipped += split($0, kinds, ",") - 1 }

END {
    if (is_rust) good -= said # Rust's runners take a test that says SKIPPED for passed.
    skipped += (summed > said ? summed : said)
    if (!reports && !said && status == 0) good = 1
    if (bad == 0 && (status != 0 || good + skipped == 0)) bad = 1
    print good + 0, bad + 0, skipped + 0
}
