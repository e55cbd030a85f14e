package setup

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func update(t *testing.T, r Request) Result {
	t.Helper()
	result, err := Update(r, time.Now())
	must(t, err)
	return result
}

// newRequest returns the request for a registry and its nodes in a new directory.
func newRequest(t *testing.T, arguments string) Request {
	words := strings.Fields(arguments)
	return Request{Dir: t.TempDir(), Registry: words[0], Nodes: words[1:]}
}

func createDirectory(t *testing.T, arguments string) string {
	r := newRequest(t, arguments)
	update(t, r)
	return r.Dir
}

func readDirectory(t *testing.T, dir string) map[string]string {
	entries, err := os.ReadDir(dir)
	must(t, err)
	files := map[string]string{}
	for _, entry := range entries {
		files[entry.Name()], _, err = readIfExists(filepath.Join(dir, entry.Name()))
		must(t, err)
	}
	return files
}

func readNode(t *testing.T, dir, name string) MachineFile {
	t.Helper()
	f, err := ReadMachineFile(filepath.Join(dir, name+".flotilla"))
	must(t, err)
	return f
}

func wantRefusal(t *testing.T, r Request, cause string) {
	t.Helper()
	before := readDirectory(t, r.Dir)
	if _, err := Update(r, time.Now()); err == nil || !strings.Contains(err.Error(), cause) {
		t.Errorf("%+v: got %v, want a refusal with %q", r, err, cause)
	}
	if !maps.Equal(before, readDirectory(t, r.Dir)) {
		t.Errorf("%+v has changed the directory", r)
	}
}

// wantTrust checks that a client with the directory's authority accepts its certificate for these hosts.
func wantTrust(t *testing.T, dir string, at time.Time, hosts ...string) {
	t.Helper()
	pair, err := textfile.ReadKeyPair(filepath.Join(dir, certificateFile), filepath.Join(dir, keyFile))
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(readDirectory(t, dir)[AuthorityFile]))
	for _, host := range hosts {
		_, err := pair.Leaf.Verify(x509.VerifyOptions{DNSName: host, Roots: roots, CurrentTime: at})
		must(t, err)
	}
}

func TestNamesAndAddresses(t *testing.T) {
	for _, row := range []struct{ arguments, node, listen, join, hosts string }{
		{"https://Registry.Example/ A.example. b.example", "a", ":443", "a.example:5002,b.example:5002", "registry.example a.example b.example"},
		{"192.0.2.1:5000 192.0.2.1 b=192.0.2.2", "node-192-0-2-1", ":5000", "192.0.2.1:5002,192.0.2.2:5002", "192.0.2.1 192.0.2.2"},
		{"[2001:db8::9]:8443 2001:DB8:0::1 b=[2001:db8::2]", "b", ":8443", "[2001:db8::1]:5002,[2001:db8::2]:5002", "2001:db8::9 2001:db8::1"},
		{"2001:db8::9 2001:db8::", "node-2001-db8", ":443", "[2001:db8::]:5002", "2001:db8::9"},
	} {
		dir := createDirectory(t, row.arguments)
		if got := readNode(t, dir, row.node).Settings; got["listen"] != row.listen || got["join"] != row.join {
			t.Errorf("%+v: got %v", row, got)
		}
		wantTrust(t, dir, time.Now().Add(-12*time.Hour), strings.Fields(row.hosts)...)
		if written := update(t, Request{Dir: dir}).Written; len(written) > 0 {
			t.Errorf("%s: a second run wrote %v, want nothing", row.arguments, written)
		}
	}
}

func TestZonesAndWitness(t *testing.T) {
	r := newRequest(t, "r.example a.example@berlin b.example@lisbon")
	r.Witnesses = []string{"w.example"}
	update(t, r)
	for name, want := range map[string]string{"a": "berlin/", "w": "witness/0"} {
		if s := readNode(t, r.Dir, name).Settings; s["zone"]+"/"+s["weight"] != want {
			t.Errorf("%s has %v, want the zone and weight %s", name, s, want)
		}
	}
	wantRefusal(t, Request{Dir: r.Dir, Witnesses: []string{"x.example@berlin"}}, "a zone of its own")
}

func TestLaterRunsReplaceNoSecret(t *testing.T) {
	r := newRequest(t, "r.example a.example b.example")
	update(t, r)
	first := readDirectory(t, r.Dir)

	must(t, os.Remove(filepath.Join(r.Dir, "a.flotilla")))
	if written := update(t, r).Written; !slices.Equal(written, []string{"a.flotilla", historyFile, meshFile}) {
		t.Errorf("the same command wrote %v, want only the missing file, and its time", written)
	}
	update(t, Request{Dir: r.Dir, Add: []string{"c.example"}, TLSNames: []string{"wrong.example"}})
	changed := update(t, Request{Dir: r.Dir, Remove: []string{"a", "b"}, Add: []string{"b=new.example"}, TLSNames: []string{"lb.example"}})
	if len(changed.Warnings) != 1 || !strings.Contains(changed.Warnings[0], "dropped wrong.example") {
		t.Errorf("got %q, want one warning of the dropped name", changed.Warnings)
	}

	later := time.Now().AddDate(1, 1, 0)
	if _, err := Update(Request{Dir: r.Dir}, later); err == nil || !strings.Contains(err.Error(), "expired") {
		t.Errorf("after 13 months: %v, want that the certificate has expired", err)
	}
	renewed, err := Update(Request{Dir: r.Dir, Renews: true}, later)
	must(t, err)
	wantTrust(t, r.Dir, later, "r.example", "c.example", "new.example", "lb.example")

	last := readDirectory(t, r.Dir)
	for _, name := range []string{secretFile, PasswordFile, documentFile, AuthorityFile, authorityKeyFile, keyFile} {
		if first[name] != last[name] {
			t.Errorf("%s was replaced", name)
		}
	}
	if _, exists := last["a.flotilla"]; exists || len(renewed.TLSNames) != 1 {
		t.Error("the removed node's file or the wrong name is left")
	}
	if c := readNode(t, r.Dir, "c"); c.Settings["expect"] != "c,b" || c.Files[certificateFile] != last[certificateFile] {
		t.Errorf("c expects %s; want c,b and the renewed certificate", c.Settings["expect"])
	}
}

func TestAuthorityKeyStaysInDirectory(t *testing.T) {
	dir := createDirectory(t, "r.example a.example")
	files := readDirectory(t, dir)
	must(t, os.WriteFile(filepath.Join(dir, AuthorityFile), []byte(files[AuthorityFile]+files[authorityKeyFile]), 0o600))
	update(t, Request{Dir: dir, Renews: true})

	if line := strings.Split(files[authorityKeyFile], "\n")[2]; strings.Contains(readNode(t, dir, "a").encode(), line) {
		t.Error("the node's file has the authority's key")
	}
	for name := range files {
		info, err := os.Stat(filepath.Join(dir, name))
		must(t, err)
		if runtime.GOOS != "windows" && info.Mode() != 0o600 {
			t.Errorf("%s has the mode %v, want 0600", name, info.Mode())
		}
	}
}

func TestNewAuthorityAndKey(t *testing.T) {
	dir := createDirectory(t, "r.example a.example")
	old := readDirectory(t, dir)
	other := readDirectory(t, createDirectory(t, "r.example a.example"))
	must(t, os.WriteFile(filepath.Join(dir, AuthorityFile), []byte(old[AuthorityFile]+other[AuthorityFile]), 0o600))
	must(t, os.WriteFile(filepath.Join(dir, authorityKeyFile), []byte(other[authorityKeyFile]), 0o600))
	must(t, os.Remove(filepath.Join(dir, keyFile)))
	update(t, Request{Dir: dir, Renews: true})

	must(t, os.WriteFile(filepath.Join(dir, AuthorityFile), []byte(other[AuthorityFile]), 0o600))
	wantTrust(t, dir, time.Now(), "r.example")
	if readNode(t, dir, "a").Files[keyFile] == old[keyFile] {
		t.Error("the node's file has the old key")
	}
}

func TestRefusedMeshes(t *testing.T) {
	for arguments, cause := range map[string]string{
		"r.example":                "name the registry and its nodes",
		"registry a":               "Docker Hub",
		"http://r.example a":       "always has TLS",
		"r.example: a":             "from 1 to 65535",
		"r.example:5002 a":         "use the ports",
		"r.example a.example:5002": "without a port",
		"r.example 192.0.2.300":    "IP address",
		"r.example fe80::1%eth0":   "IP address",
		"r.example ../a=a.example": "use letters",
		"r.example root@a.example": "USER@HOST",
		"r.example a.one a.two":    "the same name",
		"r.example a=h b=h":        "the host of a",
		"r.example a@berlin b":     "all nodes have a zone",
		"r.example a@oslo b@Oslo":  "only in case",
	} {
		wantRefusal(t, newRequest(t, arguments), cause)
	}
	wantRefusal(t, Request{Dir: t.TempDir(), Add: []string{"d.example"}}, "--dir")

	for _, name := range []string{secretFile, authorityKeyFile, certificateFile, PasswordFile, "a.flotilla"} {
		r := newRequest(t, "r.example a.example")
		must(t, os.WriteFile(filepath.Join(r.Dir, name), []byte("the user's"), 0o600))
		wantRefusal(t, r, name+" exists")
	}
}

func TestRefusedChanges(t *testing.T) {
	for cause, r := range map[string]Request{
		"belongs to the mesh r.example": {Registry: "other.example"},
		"with commas":                   {Registry: "c=c.example", Add: []string{"b.example"}},
		"add it with --add":             {Registry: "r.example", Nodes: []string{"b.example"}},
		"flotilla user add":             {Admin: "bob"},
		"has no node":                   {Remove: []string{"b"}},
		"second mesh":                   {Remove: []string{"a"}, Add: []string{"b.example"}},
	} {
		r.Dir = createDirectory(t, "r.example a.example")
		wantRefusal(t, r, cause)
	}
	for _, name := range []string{secretFile, documentFile, authorityKeyFile, keyFile, AuthorityFile, meshFile} {
		dir := createDirectory(t, "r.example a.example")
		must(t, os.Remove(filepath.Join(dir, name)))
		wantRefusal(t, Request{Dir: dir, Add: []string{"b.example"}}, name)
	}
}

func TestEditedDirectory(t *testing.T) {
	for _, row := range []struct{ name, old, next, cause string }{
		{documentFile, initialComment, "# my accounts", "must begin with the line"},
		{documentFile, "  - ", "# - ", "no administrator"},
		{documentFile, "admin: true", "admin: false", "no administrator"},
		{documentFile, "}", "", "not valid YAML"},
		{documentFile, initialComment + "\n", "\uFEFF---\r\n" + initialComment + " \r\nrules: []\r\n", ""},
		{documentFile, "password: ", "passwordFrom: {file: /etc/flotilla/password}} # ", ""},
		{meshFile, "{", "\uFEFF{", ""},
		{meshFile, `"name": "b"`, `"name": "../b"`, "use letters"},
		{meshFile, `"name": "b"`, `"name": "a"`, "the same name"},
		{meshFile, `"name": "b"`, `"name": "b", "zoen": "oslo"`, "zoen"},
		{meshFile, "b.example", "b.example:5002", "without a port"},
		{meshFile, "r.example", "r.example/v2", "invalid registry"},
		{meshFile, `"admin":`, `"tlsNames": ["a b"], "admin":`, "invalid name"},
	} {
		dir := createDirectory(t, "r.example a.example b.example")
		text := strings.Replace(readDirectory(t, dir)[row.name], row.old, row.next, 1)
		must(t, os.WriteFile(filepath.Join(dir, row.name), []byte(text), 0o600))
		if row.cause == "" {
			update(t, Request{Dir: dir})
		} else {
			wantRefusal(t, Request{Dir: dir}, row.cause)
		}
	}
}

func TestRenewalMendsAClockThatWasAhead(t *testing.T) {
	r := newRequest(t, "r.example a.example")
	_, err := Update(r, time.Now().AddDate(1, 0, 0))
	must(t, err)
	installed := readNode(t, r.Dir, "a")
	must(t, os.Remove(filepath.Join(r.Dir, "a.flotilla")))

	wantRefusal(t, Request{Dir: r.Dir}, "is not valid before")
	update(t, Request{Dir: r.Dir, Renews: true})
	wantTrust(t, r.Dir, time.Now(), "r.example")
	if renewed := readNode(t, r.Dir, "a"); !renewed.Written.After(installed.Written) {
		t.Errorf("the renewed file is of %v, so a machine with that of %v would refuse it", renewed.Written, installed.Written)
	}
}

func TestHostNameMustFitOnlyOneNode(t *testing.T) {
	own, err := os.Hostname()
	must(t, err)
	host := strings.ToLower(own) + ".berlin.example"
	for other, want := range map[string]bool{"x" + host: true, strings.ToLower(own) + ".oslo.example": false} {
		seeds := host + ":5002," + other + ":5002"
		if isOwnHostName(host, seeds) != want || isOwnHostName(other, seeds) {
			t.Errorf("among %s, the machine %s should take the first for itself: %v, and never the second", seeds, own, want)
		}
	}
}

func TestUsersCertificate(t *testing.T) {
	issuer := &directory{files: map[string]string{}}
	key, err := issuer.generateKey(keyFile)
	must(t, err)
	template := &x509.Certificate{DNSNames: []string{"*.corp.example"}, NotBefore: time.Unix(0, 0), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	must(t, err)
	both := filepath.Join(t.TempDir(), "both.pem")
	must(t, os.WriteFile(both, []byte(encodePEM("CERTIFICATE", der)+issuer.files[keyFile]), 0o600))
	other := createDirectory(t, "r.example a.example")

	bring := func(registry, key, authority string) Request {
		return Request{Dir: t.TempDir(), Registry: registry, Nodes: []string{"a.corp.example"}, CertFile: both, KeyFile: key, CAFile: authority}
	}
	wantRefusal(t, bring("r.example", both, both), "lacks the name r.example")
	wantRefusal(t, bring("r.corp.example", "", both), "needs both")
	wantRefusal(t, bring("r.corp.example", filepath.Join(other, keyFile), both), "not that of the certificate")
	wantRefusal(t, bring("r.corp.example", both, filepath.Join(other, AuthorityFile)), "would refuse")

	r := bring("r.corp.example", both, both)
	update(t, r)
	wantRefusal(t, Request{Dir: r.Dir, Renews: true}, "your own")

	r.CAFile = filepath.Join(other, AuthorityFile)
	wantRefusal(t, r, "has another CA")
	r.CAFile = filepath.Join(t.TempDir(), "windows.crt")
	must(t, os.WriteFile(r.CAFile, []byte(strings.ReplaceAll(encodePEM("CERTIFICATE", der), "\n", "\r\n")), 0o600))
	if written := update(t, r).Written; len(written) > 0 {
		t.Errorf("the same authority in another form wrote %v, want nothing", written)
	}
	if strings.Contains(readDirectory(t, r.Dir)[AuthorityFile], "PRIVATE KEY") {
		t.Errorf("%s, which goes to all clients, has a key", AuthorityFile)
	}

	added := update(t, Request{Dir: r.Dir, Add: []string{"b.internal"}})
	if len(added.Warnings) != 1 || !strings.Contains(added.Warnings[0], "lacks the name b.internal") {
		t.Errorf("got %q, want one warning of the new node's name", added.Warnings)
	}
	if readNode(t, r.Dir, "b").Files[certificateFile] != encodePEM("CERTIFICATE", der) {
		t.Error("the new node has more or less than the user's certificate")
	}
}

func TestDamagedMachineFiles(t *testing.T) {
	f := NewSiteFile("https://r.example", "authority", "shop", "token", time.Now())
	f.lineage = &lineage{UnknownUntil: time.Now().UTC(), Versions: []string{"0123"}}
	text := f.encode()
	for i := range len(text) - 1 {
		flipped := []byte(text)
		flipped[i] ^= 1
		for _, damaged := range [][]byte{flipped, flipped[:i]} {
			if _, err := decodeMachineFile(damaged); err == nil {
				t.Fatalf("damage at byte %d passes:\n%s", i, damaged)
			}
		}
	}

	_, err := decodeMachineFile([]byte("\uFEFF" + strings.ReplaceAll(text, "\n", "\r\n    ")))
	must(t, err)

	for _, name := range []string{secretFile, "../token"} {
		f.Files = map[string]string{name: "x"}
		if _, err := decodeMachineFile([]byte(f.encode())); err == nil {
			t.Errorf("a site's file may have %s", name)
		}
	}
}

// TestReleasedVersionsReadTheDirectory holds the formats to the released decoders, whose fields are repeated here.
func TestReleasedVersionsReadTheDirectory(t *testing.T) {
	files := readDirectory(t, createDirectory(t, "r.example a.example"))
	type content struct {
		Mesh     string            `json:"mesh"`
		Registry string            `json:"registry"`
		Enrols   string            `json:"enrols,omitempty"`
		Written  time.Time         `json:"written"`
		Settings map[string]string `json:"settings"`
		Files    map[string]string `json:"files"`
	}
	var file struct {
		Format   int    `json:"flotillaMachineFile"`
		Checksum string `json:"sha256"`
		content
	}
	must(t, json.Unmarshal([]byte(files["a.flotilla"]), &file))
	encoded, err := json.MarshalIndent(file.content, "", "  ")
	must(t, err)
	if sum := hashText(string(encoded) + "\n"); file.Format != 1 || file.Checksum != sum {
		t.Errorf("the machine file has the format %d and the checksum %s; want 1 and %s", file.Format, file.Checksum, sum)
	}

	var mesh struct {
		ID, Registry, Admin, LastWritten string
		Nodes                            []struct{ Name, Host string }
	}
	decoder := json.NewDecoder(strings.NewReader(files[meshFile]))
	decoder.DisallowUnknownFields()
	must(t, decoder.Decode(&mesh))
}
