# Merges the licences that cargo-about has found for each target. Each distinct text gets these rows:
#
#   license  NAME
#   crate    NAME VERSION TARGETS AUTHORS   a crate that uses the text; TARGETS may be `all` or `linux`
#   file     NAME-VERSION PATH              the text, as a file of one of these crates
#   text     LINE                           or line by line, if no crate has a file

def row: join("\t") | rtrimstr("\t");

def crate_row($all):
    (map(.target) | unique) as $targets
    | (if $targets == $all then "all"
       elif $targets == ($all | map(select(contains("-linux-")))) then "linux"
       else $targets | join(" ") end) as $names
    | .[0].crate
    | ["crate", .name, .version, $names, (.authors | join(", "))];

def file_rows:
    (.source_path // empty) as $path
    | .used_by[].crate
    | (.manifest_path | rtrimstr("Cargo.toml")) as $directory
    | select($path | startswith($directory))
    | ["file", "\(.name)-\(.version)", ($path | ltrimstr($directory))];

(map(.target) | unique) as $all
| group_by([.id, .text])[]
| ["license", .[0].name],
  (map({target, crate: .used_by[].crate}) | group_by(.crate.id)[] | crate_row($all)),
  ((map(file_rows) | min) // (.[0].text | split("\n")[] | ["text", .]))
| row
