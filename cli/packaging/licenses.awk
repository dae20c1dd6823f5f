# Prints the licences of one target's crates from license-report.tsv, for cli/packaging/licenses.
#
# The first input has NAME-VERSION and the directory of each crate in Cargo.lock. The second is the
# report. The file `covered` receives the first input's rows of the crates that have all their texts.

function read_file(path,    content) {
    # No text has this separator, so the file is one record.
    RS = "\001"
    getline content <path
    close(path)
    RS = "\n"
    return content
}

function print_license(    crate) {
    if (credits != "" && text != "") printf "\n======== %s\n%s\n%s", name, credits, text
    if (text == "") for (crate in users) incomplete[crate]
    credits = text = ""
    split("", users)
}

function is_for_target(targets) {
    if (targets == "all") return 1
    return (targets == "linux" && target ~ /-linux-/) || index(" " targets " ", " " target " ")
}

BEGIN { FS = "\t" }
FILENAME == ARGV[1] { directory[$1] = $2; next }
$1 == "license" { print_license(); name = $2 }
$1 == "crate" && is_for_target($4) && (crate = $2 "-" $3) in directory {
    credits = credits "Used by " $2 " v" $3 ($5 == "" ? "" : ", " $5) "\n"
    users[crate]
    reported[crate]
}
$1 == "file" && $2 in directory {
    text = read_file(directory[$2] "/" $3)
    if (text != "") text = text "\n"
}
$1 == "text" { text = text substr($0, length("text\t") + 1) "\n" }
END {
    print_license()
    printf "" >covered
    for (crate in reported) if (!(crate in incomplete)) print crate "\t" directory[crate] >covered
}
