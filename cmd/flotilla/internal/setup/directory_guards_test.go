package setup

import (
	"crypto/x509"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestMachineFileWithARightChecksum(t *testing.T) {
	withSetting := func(flag, value string) func(*envelope) {
		return func(e *envelope) { e.Settings[flag] = value }
	}
	for name, row := range map[string]struct {
		change func(*envelope)
		cause  string
	}{
		"unchanged":                 {func(*envelope) {}, ""},
		"an IPv6 address":           {withSetting("listen", "[fe80::1%eth0]:5000"), ""},
		"the next format":           {func(e *envelope) { e.Format++ }, "later version"},
		"no format":                 {func(e *envelope) { e.Format = 0 }, "no machine file"},
		"a second line in a value":  {withSetting("listen", ":5000\nFLOTILLA_DATA=/srv"), "listen"},
		"a line end after a value":  {withSetting("listen", ":5000\n"), "listen"},
		"a blank in a value":        {withSetting("listen", ":5000 :5001"), "listen"},
		"a quote in a value":        {withSetting("listen", `"`), "listen"},
		"an empty value":            {withSetting("listen", ""), "listen"},
		"a second line in a flag":   {withSetting("a\nlisten", ":5000"), "listen"},
		"a node's file for a site":  {func(e *envelope) { e.Files[secretFile] = "x" }, secretFile},
		"a file in another folder":  {func(e *envelope) { e.Files["../"+tokenFile] = "x" }, tokenFile},
		"a site's token for a node": {func(e *envelope) { delete(e.Settings, "edge-of") }, tokenFile},
	} {
		e := envelope{Format: machineFileFormat, MachineFile: NewSiteFile("https://r.example", "", "shop", "fle_a", time.Now())}
		row.change(&e)
		e.Checksum = hashText(encodeJSON(e.MachineFile))

		_, err := decodeMachineFile([]byte(encodeJSON(e)))
		if (err == nil) != (row.cause == "") || !strings.Contains(fmt.Sprint(err), row.cause) {
			t.Errorf("a machine file with %s: got %v, want an error only with %q", name, err, row.cause)
		}
	}
}

// TestNewSiteListensOnlyOnLoopback matters because a new site has no accounts.
func TestNewSiteListensOnlyOnLoopback(t *testing.T) {
	now := time.Now()
	for _, authority := range []string{"", "a certificate"} {
		f := NewSiteFile("https://r.example", authority, "shop", "fle_a", now)
		if f.Settings["listen"] != "127.0.0.1:5000" || f.Settings["edge-of"] != "https://r.example" || f.Files[tokenFile] != "fle_a\n" {
			t.Errorf("a site's file has %v and %v; want a loopback address, its centre and its token", f.Settings, f.Files)
		}
		if f.Mesh != "https://r.example" || f.Registry != f.Mesh || f.Enrols != "shop" || !f.Written.Equal(now) {
			t.Errorf("a site's file is %+v; want it to name its centre, its site and its time", f)
		}
		if text, exists := f.Files[AuthorityFile]; text != authority || exists != (authority != "") {
			t.Errorf("a site's file with the authority %q has %v", authority, f.Files)
		}
	}
}

// TestFingerprintsStayAsReleased has fixed values, because machines and directories store them.
func TestFingerprintsStayAsReleased(t *testing.T) {
	f := MachineFile{Settings: map[string]string{"name": "a", "tls-cert": "/etc/tls.crt"}, Files: map[string]string{keyFile: "key", secretFile: "secret"}}
	h := history{Nodes: map[string][]version{}}
	h.add(f)

	want := []version{{Content: "c5e4ccdaae8fb232", Secret: "2bb80d53"}}
	if got := h.Nodes["a"]; !slices.Equal(got, want) {
		t.Errorf("the history has %v, want %v", got, want)
	}
	if hash, exists := f.hashFiles()[secretFile]; exists {
		t.Errorf("a machine would record the hash %s of its secret", hash)
	}
}

func TestLostHistoryContinuesWithThePresentFiles(t *testing.T) {
	for name, row := range map[string]struct {
		deleted      []string
		wantVersions int
	}{
		"whole files":           {[]string{historyFile}, 2},
		"a deleted certificate": {[]string{historyFile, certificateFile}, 1},
	} {
		dir := createDirectory(t, "r.example a.example")
		before := readNode(t, dir, "a")
		for _, file := range row.deleted {
			must(t, os.Remove(filepath.Join(dir, file)))
		}
		update(t, Request{Dir: dir, Renews: true})

		versions := readNode(t, dir, "a").lineage.Versions
		if len(versions) != row.wantVersions || (versions[0] == before.lineage.Versions[0]) != (row.wantVersions == 2) {
			t.Errorf("a renewal with %s gave the versions %v after %v; want %d", name, versions, before.lineage.Versions, row.wantVersions)
		}
		var h history
		must(t, json.Unmarshal([]byte(readDirectory(t, dir)[historyFile]), &h))
		if len(h.Nodes) != 1 {
			t.Errorf("a renewal with %s left the history %v; want only the node a", name, h.Nodes)
		}
	}
}

func TestNewMeshReadsNoHistoryOfAnother(t *testing.T) {
	r := newRequest(t, "r.example a.example")
	putFile(t, r.Dir, historyFile, "damaged")
	wantRefusal(t, r, "may belong to another mesh")
}

func TestOnlyARenewalReplacesALostKey(t *testing.T) {
	dir := createDirectory(t, "r.example a.example")
	must(t, os.Remove(filepath.Join(dir, keyFile)))
	wantRefusal(t, Request{Dir: dir}, "--renew")

	d := &directory{files: map[string]string{}}
	if err := d.renewIfDue(false); err == nil || len(d.files) > 0 {
		t.Errorf("without a certificate and without --renew: got %v and the files %v, want a refusal", err, d.files)
	}
}

func TestRenewalOfAUsersCertificateOffersOnlyAnAuthorityThatExists(t *testing.T) {
	root := newAuthority(t, "Root", nil, 9*year)
	d := &directory{files: map[string]string{certificateFile: newServer(t, root, year).encode()}}
	if err := d.renewIfDue(true); err != errUsersCertificate {
		t.Errorf("--renew without %s: got %v, want %v", authorityKeyFile, err, errUsersCertificate)
	}
}

func TestCertificateNeedsEachNameThatClientsUse(t *testing.T) {
	root := newAuthority(t, "Root", nil, 9*year)
	chain := []*issued{newServer(t, root, year)}

	r := newImportingMesh(t, chain, []*issued{root})
	r.TLSNames = []string{"b.example"}
	wantRefusal(t, r, "b.example")

	r.TLSNames = nil
	r.Nodes = []string{"b.example"}
	wantWarnings(t, r, "r.example")
}

func TestKeyOfTheCertificate(t *testing.T) {
	root := newAuthority(t, "Root", nil, 9*year)
	leaf := newServer(t, root, year)
	other := newServer(t, root, year)
	const wrongKey, wrongOrder = "not that of the certificate", "must come first"
	for name, row := range map[string]struct {
		chain []*x509.Certificate
		cause string
	}{
		"the first certificate's":  {[]*x509.Certificate{leaf.Certificate, root.Certificate}, ""},
		"two certificates'":        {[]*x509.Certificate{leaf.Certificate, leaf.Certificate}, ""},
		"the second certificate's": {[]*x509.Certificate{root.Certificate, leaf.Certificate}, wrongOrder},
		"no certificate's":         {[]*x509.Certificate{other.Certificate, root.Certificate}, wrongKey},
	} {
		d := &directory{files: map[string]string{keyFile: leaf.keyPEM}}
		if err := d.checkKey(row.chain); (err == nil) != (row.cause == "") || !strings.Contains(fmt.Sprint(err), row.cause) {
			t.Errorf("the key is %s: got %v, want an error only with %q", name, err, row.cause)
		}
	}
}

func TestEarlierChainIsWhatTheMachinesWereGiven(t *testing.T) {
	root := newAuthority(t, "Root", nil, 9*year)
	given := newServer(t, root, year)
	stored := newServer(t, root, year)
	a, b := Node{Name: "a"}, Node{Name: "b"}

	path := t.TempDir()
	must(t, MachineFile{Files: map[string]string{certificateFile: given.encode()}}.Save(filepath.Join(path, a.FileName())))
	for name, row := range map[string]struct {
		nodes, removed []Node
		want           *issued
	}{
		"the file of a node":         {nodes: []Node{b, a}, want: given},
		"the file of a removed node": {nodes: []Node{b}, removed: []Node{a}, want: given},
		"no machine file":            {nodes: []Node{b}, want: stored},
	} {
		d := &directory{path: path, removed: row.removed, stored: map[string]string{certificateFile: stored.encode()}}
		d.Nodes = row.nodes
		if chain := d.findEarlierChain(); len(chain) == 0 || !chain[0].Equal(row.want.Certificate) {
			t.Errorf("with %s, the earlier chain has %d certificates, and does not begin with the wanted one", name, len(chain))
		}
	}
}

func TestWarningOfANewAuthority(t *testing.T) {
	root := newAuthority(t, "Root", nil, 9*year)
	namesake := newAuthority(t, "Root", nil, 9*year)
	other := newAuthority(t, "Other", nil, 9*year)
	issuing := newAuthority(t, "Issuing", root, 8*year)
	leaf := newServer(t, issuing, year)

	for name, row := range map[string]struct {
		earlier, authorities []*issued
		isWanted             bool
	}{
		"the same root":                 {[]*issued{root}, []*issued{root}, false},
		"another root":                  {[]*issued{other}, []*issued{root}, true},
		"another root of the same name": {[]*issued{namesake}, []*issued{root}, true},
		"an earlier chain without root": {[]*issued{issuing}, []*issued{root}, false},
		"a new chain without its root":  {[]*issued{root}, nil, false},
		"no earlier chain, and no root": {nil, []*issued{other, other}, true},
		"no earlier chain, one CA":      {nil, []*issued{root}, false},
		"no earlier chain, two CAs":     {nil, []*issued{other, root}, true},
		"the same root, two CAs":        {[]*issued{root}, []*issued{other, root}, false},
	} {
		d := &directory{files: map[string]string{certificateFile: leaf.encode() + issuing.encode()}}
		for _, c := range row.authorities {
			d.files[AuthorityFile] += c.encode()
		}
		var earlier []*x509.Certificate
		for _, c := range row.earlier {
			earlier = append(earlier, c.Certificate)
		}

		d.warnOfNewAuthority(earlier)
		if got := strings.Join(d.Warnings, "\n"); (got != "") != row.isWanted || strings.Contains(got, "CN=Root") != row.isWanted {
			t.Errorf("with %s, init warned %q; want a warning that names the root: %t", name, got, row.isWanted)
		}
	}
}

func TestEachReferenceIsListedOnce(t *testing.T) {
	got := listReferences("a: {secretFrom: {file: y}}\nb: {secretFrom: {env: X}}\nc: {secretFrom: {file: y}}\n")
	if want := []string{"X", "y"}; !slices.Equal(got, want) {
		t.Errorf("the document refers to %q, want %q", got, want)
	}
}

func TestImportNeedsEachAuthorityInTheDirectory(t *testing.T) {
	known := newAuthority(t, "Known", nil, year)
	files := map[string]string{AuthorityFile: known.encode()}
	d := &directory{stored: files, files: files}
	if err := d.importAuthority(putCertificates(t, known, newAuthority(t, "Other", nil, year))); err == nil {
		t.Errorf("--tls-ca with a second authority that %s lacks was accepted", AuthorityFile)
	}
}
