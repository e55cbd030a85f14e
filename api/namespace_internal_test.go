package api

import "testing"

func TestLoopbackNames(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		a, b string
		want bool
	}{
		{"localhost:5000", "127.0.0.1:5000", true},
		{"[::1]:5000", "LOCALHOST:5000", true},
		{"localhost:5001", "127.0.0.1:5000", false},
		{"localhost:5000", "10.0.0.1:5000", false},
		{"registry.example:5000", "127.0.0.1:5000", false},
	} {
		if got := areLoopbackNames(row.a, row.b); got != row.want {
			t.Errorf("%s and %s name the same port of this machine: %t, want %t", row.a, row.b, got, row.want)
		}
	}
}
