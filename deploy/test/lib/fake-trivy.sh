#!/usr/bin/env bash
# Stands in for Trivy in the checks of the chart and the pages. The report of an image is the file $TRIVY_REPORTS/DIGEST.
set -euo pipefail

case $1 in
  version) date -u -d '9 hours ago' '+{"Version": "0.70.0", "VulnerabilityDB": {"UpdatedAt": "%FT%TZ"}}' ;;
  sbom) echo '{"SchemaVersion": 2}' ;;
  image) cat "$TRIVY_REPORTS/${2#*@}" 2>/dev/null || { echo 'FATAL the Java database is not available' >&2 && exit 1; } ;;
esac
