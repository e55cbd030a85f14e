package e2e

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/node"
)

func TestEverySectionWarnsOfPatternsThatNearlyMatch(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a", Zone: "a"})
	n.run("upstream add hub.test --offline")
	for _, repo := range []string{"hr/web/api", "hr-old", "hub.test/acme/app"} {
		n.client().pushImage(repo, "v1", "first", "")
	}
	n.run("user add ann --admin --password-stdin")
	der, _ := x509.MarshalPKIXPublicKey(releaseKey().Public())
	key := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	n.run("apply -f " + n.saveFile(fmt.Sprintf("signers: [{name: s, keys: %q}]", key)))
	expectAdvice := func(commandOrDocument, pattern string) {
		t.Helper()
		line := commandOrDocument
		if strings.Contains(line, ": ") {
			line = "apply --dry-run -f " + n.saveFile(line)
		}
		got := n.run(line).stderr
		count := strings.Count(got, "no image matches")
		if (pattern == "" && count > 0) || (pattern != "" && (count != 1 || !strings.Contains(got, "write "+pattern+"\n"))) {
			t.Errorf("%s: want the advice %q once:\n%s", commandOrDocument, pattern, got)
		}
	}
	n.run("edge add shop --allow **")
	for _, form := range []string{
		"rules: [{who: ['*'], repositories: [%q], allow: []}]",
		"anonymous: {pull: [%q]}",
		"immutable: [{repositories: [%q], tags: ['*']}]",
		"require: [{repositories: [%q], signedBy: s}]",
		"quotas: [{repositories: [%q], bytes: 1GiB}]",
		"retention: [{repositories: [%q, hr-old], newest: 5}]",
		"webhooks: [{name: ci, url: 'https://ci.test', repositories: [%q]}]",
		"pins: [{zone: a, repo: %q}]",
		"sitePins: [{site: shop, repo: %q}]",
		"quota set %s 1GiB",
		"edge set shop --yes --allow %s",
		"edge set shop --dry-run --allow %s",
		"edge add shop --replace --allow %s",
	} {
		for _, pattern := range []string{"hr", "hr/*", "registry.example/hr/**", "registry.example/hr"} {
			expectAdvice(fmt.Sprintf(form, pattern), "hr/**")
		}
		expectAdvice(fmt.Sprintf(form, "hr/**"), "")
	}
	for document, advice := range map[string]string{
		"upstreams: [{host: hub.test, offline: true, deny: [acme, hr]}]": "acme/**",
		"anonymous: {pull: [hub.test/acme, hub.test/hr/**, future/**]}":  "hub.test/acme/**",
		"syncs: [{repo: hub.test/acme}]":                                 "hub.test/acme/**",
		"teams: [{name: hr, folder: registry.example/hr}]":               "hr/**",
	} {
		expectAdvice(document, advice)
	}

	n.run("team add hr")
	expectAdvice("team rules set hr -f "+n.saveFile("rules: [{who: ['*'], repositories: [hr/web], allow: []}]"), "hr/web/**")

	// The administrators of a team learn nothing about repositories outside its folder.
	n.run("team add dotted --folder a.b")
	expectAdvice("team rules set dotted -f "+n.saveFile("rules: [{who: ['*'], repositories: [a.b/hr/**], allow: []}]"), "")

	requireTexts(t, n.run("apply --dry-run -f "+n.saveFile(n.run("get --all").stdout)).stderr, "no image matches the pattern hr now")
}
