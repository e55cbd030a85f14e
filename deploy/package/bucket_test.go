package main

import (
	"slices"
	"testing"
)

func TestNodeCannotReadSaversKey(t *testing.T) {
	s, bin := sample(t)
	g, err := newStage(s, "deb", "amd64")
	if err != nil {
		t.Fatal(err)
	}
	if err := g.fill(bin, "/LICENSE"); err != nil {
		t.Fatal(err)
	}
	node := readDirectives(t, g, "flotilla.service")
	saver := readDirectives(t, g, "flotilla-bucket-save.service")
	for key, want := range map[string]string{
		"ExecStart":      "/usr/bin/flotilla",
		"DynamicUser":    "yes",
		"LoadCredential": "secret:/var/lib/" + node["StateDirectory"][0] + "/mesh.secret",
	} {
		if !slices.Contains(saver[key], want) {
			t.Errorf("%s is %q, without %s", key, saver[key], want)
		}
	}
	for _, key := range []string{"User", "EnvironmentFile"} {
		if slices.Contains(node[key], saver[key][0]) {
			t.Errorf("%s is the node's: %q", key, saver[key])
		}
	}
	checkPrivateExample(t, g, saver["EnvironmentFile"][0])
}
