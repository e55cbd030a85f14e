#!/usr/bin/env bash
# Runs the webhook test of package node at full size: a mesh of three takes WEBHOOK_PUSHES (10000) pushes while its leader crashes
# again and again, and the receiver fails, hangs and answers 429. Then .tools/webhookcheck reads the accepted requests with the
# libraries that receivers use.
set -euo pipefail
# shellcheck source=deploy/test/lib/lib.sh
source "$(dirname "$0")/../lib/lib.sh"

FLOTILLA_WEBHOOK_PUSHES=${WEBHOOK_PUSHES:-10000} FLOTILLA_WEBHOOK_RECORD=$work/record.json \
  go test -C "$root" -count=1 -timeout 1h -v -run '^TestWebhookEventsSurviveFaults$' ./node
go run -C "$root/.tools" ./webhookcheck "$work/record.json"
