#!/bin/sh
# Writes the manifests of deploy/kubernetes that come from the chart, there or into DIRECTORY. Needs helm.
#
#     deploy/helm/render.sh [DIRECTORY]
set -eu
here=$(cd "$(dirname "$0")" && pwd)
target=${1:-$here/../kubernetes}

# render FILE MODE DESCRIPTION
render() {
    manifest=$(helm template "basalt-$2" "$here/basalt" --set "mode=$2,auth.existingSecret=basalt,auth.existingSecretKey=")
    {
        printf '# %s\n# Rendered from the Helm chart by deploy/helm/render.sh.\n' "$3"
        printf '%s\n' "$manifest" | sed '1d; /^# Source: /d; /^$/d'
    } >"$target/$1"
}

render quorum-group.yaml group 'A group of three members that elect their primary themselves. group.yaml has Sentinel processes instead.'
render cluster.yaml cluster 'A cluster of three primaries with a replica each.'
