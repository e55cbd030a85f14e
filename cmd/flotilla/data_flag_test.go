package main

import (
	"strings"
	"testing"
)

func TestTwoDataDirectoriesAreRefused(t *testing.T) {
	for _, command := range []string{"serve", "dev", "recover", "config validate"} {
		for second, isRefused := range map[string]bool{"/disk1": false, "/disk2": true} {
			c, _, err := rootCommand().Find(strings.Fields(command))
			if err != nil {
				t.Fatal(err)
			}
			err = c.ParseFlags([]string{"--data", "/disk1", "--data", second})
			if (err != nil) != isRefused || isRefused && !strings.Contains(err.Error(), "only one data directory") {
				t.Errorf("%s with /disk1 and %s: %v", command, second, err)
			}
		}
	}
}
