package cli

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/systemd"
	"github.com/flotilla-registry/flotilla/internal/textfile"
	"github.com/flotilla-registry/flotilla/node"
)

const packageDataDir = "/var/lib/flotilla"

// LocalNode is where the node of this machine's service or container keeps its files, and listens.
type LocalNode struct {
	DataDir    string
	secretFile string
	listen     string // the value of --listen; "" for the default
}

// FindLocalNode returns the settings of the systemd service. Without one, or if FLOTILLA_DATA names the
// directory of another node, it returns those of the environment, which a container shares with its node.
func FindLocalNode() LocalNode {
	if unit := systemd.LoadUnit("flotilla.service"); len(unit) > 0 {
		service := readServiceSettings(unit)
		if dir := os.Getenv("FLOTILLA_DATA"); dir == "" || isSameFile(dir, service.DataDir) {
			return service
		}
	}
	return readNodeSettings(nil, os.Getenv, "")
}

func readServiceSettings(unit systemd.Unit) LocalNode {
	env := unit.ReadEnvironment()
	return readNodeSettings(unit["ExecStart"], func(name string) string { return env[name] }, unit.Value("WorkingDirectory"))
}

// ConnectToService returns a connection to the node of this machine's systemd service, whatever the shell's variables
// and the saved logins name. It reports false if the node listens on no known address of this machine.
func ConnectToService(ctx context.Context) (*Remote, bool) {
	service := readServiceSettings(systemd.LoadUnit("flotilla.service"))
	service.listen = cmp.Or(service.listen, node.Defaults().Listen)
	address, isFound := service.findAddress(ctx)
	return &Remote{Server: "http://" + address, SecretFile: service.secretFile, NeedsTLSProbe: true, localAddress: address}, isFound
}

// readNodeSettings has the precedence of flotilla serve: arguments, variables, and then the configuration
// file. It ignores mistakes, which the node reports.
func readNodeSettings(args []string, getenv func(string) string, workingDir string) LocalNode {
	flags := pflag.NewFlagSet("serve", pflag.ContinueOnError)
	flags.ParseErrorsAllowlist.UnknownFlags = true
	define := func(name string) *string {
		return flags.String(name, trimQuotes(strings.TrimSpace(getenv(EnvVarName(name)))), "")
	}
	config := define("config")
	data := define("data")
	secretFile := define("secret-file")
	listen := define("listen")
	_ = flags.Parse(args)

	resolvePath := func(path string) string {
		if path == "" || filepath.IsAbs(path) {
			return path
		}
		return filepath.Join(workingDir, path)
	}
	file := readScalarSettings(resolvePath(*config))
	dataDir := resolvePath(cmp.Or(*data, file["data"], packageDataDir))
	return LocalNode{
		DataDir:    dataDir,
		secretFile: cmp.Or(resolvePath(cmp.Or(*secretFile, file["secret-file"])), filepath.Join(dataDir, "mesh.secret")),
		listen:     cmp.Or(*listen, file["listen"]),
	}
}

// readScalarSettings returns the single values in a node's configuration file, by the names of their flags.
func readScalarSettings(path string) map[string]string {
	text, _ := os.ReadFile(path)
	var written map[string]string
	_ = yaml.Unmarshal([]byte(textfile.YAML(text)), &written) // the decoder goes on after a list
	values := map[string]string{}
	for key, value := range written {
		values[strings.ReplaceAll(NormalizeKeyword(key), "_", "-")] = value
	}
	return values
}

// findAddress returns the IP address and port at which this machine reaches the node. It reports false unless
// the address is the machine's own, because commands send credentials there without verifying a certificate.
func (n LocalNode) findAddress(ctx context.Context) (string, bool) {
	host, port, err := net.SplitHostPort(n.listen)
	if err != nil || port == "0" {
		return "", false
	}
	if host == "" || net.ParseIP(host).IsUnspecified() {
		return net.JoinHostPort("127.0.0.1", port), true
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for _, network := range []string{"ip4", "ip6"} { // the order of net.Listen
		addresses, _ := net.DefaultResolver.LookupNetIP(ctx, network, host)
		if i := slices.IndexFunc(addresses, IsOwnAddress); i >= 0 {
			return net.JoinHostPort(addresses[i].Unmap().String(), port), true
		}
	}
	return "", false
}

// IsOwnAddress reports whether the address is one of this machine.
func IsOwnAddress(address netip.Addr) bool {
	own, _ := net.InterfaceAddrs()
	return address.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(address.AsSlice())
	})
}

func isSameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return filepath.Clean(a) == filepath.Clean(b) || (errA == nil && errB == nil && os.SameFile(infoA, infoB))
}

// useLocalNode takes the secret and the address from the node on this machine, where nothing else has named
// them. A node that was started by hand in the current directory takes precedence.
func (r *Remote) useLocalNode(ctx context.Context, isSecretNamed bool) {
	local := FindLocalNode()
	if !isSecretNamed && LocalOrServicePath(localSecretFile, local.secretFile) == local.secretFile {
		r.SecretFile = local.secretFile
	}
	if !r.NeedsTLSProbe || !isSameFile(r.SecretFile, local.secretFile) {
		return
	}
	if address, ok := local.findAddress(ctx); ok {
		r.localAddress = address
		r.Server = "http://" + address
	}
}

// IsLocalNode reports whether the server is an address of this machine that the node's settings gave.
// Requests to it cross no network, and must not go through a proxy.
func (r *Remote) IsLocalNode() bool {
	_, address, _ := strings.Cut(r.Server, "://")
	return r.localAddress != "" && address == r.localAddress
}
