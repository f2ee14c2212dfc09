#!/bin/sh
# Runs `tsc --strict` and eslint on all TypeScript and JavaScript, except the files in .eslintignore.
# JavaScript declares its types with JSDoc. Debian's eslint cannot parse TypeScript, so it reads what tsc emits.
set -eu
cd "$(dirname "$0")/../.."

command -v eslint >/dev/null 2>&1 || tools/scripts/install-packages.sh eslint

emitted=$(mktemp -d)
trap 'rm -rf "$emitted"' EXIT
# A Node from another source does not look for Debian's modules.
export NODE_PATH="${NODE_PATH:+$NODE_PATH:}/usr/share/nodejs"
status=0

tsc -p tsconfig.json --noEmit false --outDir "$emitted/typescript" --rootDir . --removeComments || status=1
(cd "$emitted" && eslint --format unix --no-eslintrc --config "$OLDPWD/.eslintrc.json" --rule "no-var: off" .) || status=1

# tsc also reports on the exempt files, which the others import.
grep '^[^#].*\.js$' .eslintignore | sed 's/$/(/' > "$emitted/exempt"
tsc -p frontends/web/tsconfig.json --pretty false | grep -v '^ ' | grep -vFf "$emitted/exempt" && status=1

find . \( -name target -o -name dist -o -name build -o -name node_modules -o -name '.?*' \) -prune -o \
    \( -name '*.js' -o -name '*.[cm]js' \) -exec eslint --format unix --quiet {} + || status=1
exit $status
