package oci_test

import (
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestIsLoopbackHost(t *testing.T) {
	for host, want := range map[string]bool{
		"localhost":        true,
		"127.0.0.1":        true,
		"127.8.9.10":       true,
		"::1":              true,
		"::ffff:127.0.0.1": true,

		"":                  false,
		"0.0.0.0":           false,
		"::":                false,
		"128.0.0.1":         false,
		"localhost.example": false,
		"example.localhost": false,
		"127.0.0.1.example": false,
		"localhost:5000":    false,
		"[::1]":             false,
	} {
		if got := oci.IsLoopbackHost(host); got != want {
			t.Errorf("IsLoopbackHost(%q) = %t, want %t", host, got, want)
		}
	}
}
