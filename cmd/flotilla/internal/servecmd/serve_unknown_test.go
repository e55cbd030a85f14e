package servecmd

import (
	"testing"

	"github.com/spf13/pflag"

	"github.com/flotilla-registry/flotilla/node"
)

func TestOnlyANearMissOfAVariableIsAMistake(t *testing.T) {
	flags := pflag.NewFlagSet("serve", pflag.ContinueOnError)
	addServeFlags(flags, new(node.Config))

	for variable, want := range map[string]string{
		"FLOTILLA_APLY=a":          "FLOTILLA_APPLY",
		"FLOTILLA_ZOEN=a":          "FLOTILLA_ZONE",
		"FLOTILLA_HTPASSWORD=a":    "FLOTILLA_HTPASSWD",
		"FLOTILLA_HTPASSWD_FILE=a": "FLOTILLA_HTPASSWD",
		"FLOTILLA_TLSCERT=a":       "FLOTILLA_TLS_CERT",
		"FLOTILLA_TLS-KEY=a":       "FLOTILLA_TLS_KEY",
		"FLOTILLA_apply=a":         "FLOTILLA_APPLY",
		"FLOTILA_APPLY=a":          "FLOTILLA_APPLY",

		"FLOTILLA_PORT=tcp://10.0.0.1:5000":       "",
		"FLOTILLA_SERVICE_HOST=10.0.0.1":          "",
		"FLOTILLA_SERVICE_PORT_PEER=5001":         "",
		"FLOTILLA_PORT_5000_TCP_ADDR=10.0.0.1":    "",
		"FLOTILLA_PEER_PORT=tcp://10.0.0.1:5001":  "",
		"FLOTILLA_ENV_FLOTILLA_APLY=a":            "",
		"FLOTILLA_EDGE2_NAME=/web/flotilla-edge2": "",
		"FLOTILLA2_NAME=/web/flotilla2":           "",
		"FLOTILLA_SERVER=a":                       "",
		"FLOTILLA_CA=a":                           "",
		"FLOTILLA_MACHINE=a":                      "",
		"FLOTILLA_CLUSTER=a":                      "",
		"FLOTILLA_RUNTIME_SOCKET=a":               "",
		"FLOTILLA_HOME=a":                         "",
		"FLOTILLA_VERSION=a":                      "",
		"FLOTILLA_TOKEN=a":                        "",
		"FLOTILLA_PASSWORD=a":                     "",
		"FLOTILLA_TEST_LOG=a":                     "",
		"PATH=/bin":                               "",
	} {
		got := ""
		for _, u := range findUnknownEnvVars(flags, []string{variable}) {
			if !u.mayBeForeign {
				got = u.suggestion
			}
		}
		if got != want {
			t.Errorf("%s is taken for a near miss of %q, want %q", variable, got, want)
		}
	}
}

func TestDockerLinkNamesNoNode(t *testing.T) {
	t.Setenv("FLOTILLA_NAME", "/web/flotilla")
	if cfg, _, err := settled(t, []byte("name: n1")); cfg.Name != "n1" || err != nil {
		t.Errorf("beside a link called flotilla, the node is called %q, %v; want n1", cfg.Name, err)
	}
}
