package e2e

import (
	"fmt"
	"html"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const pipelineSecret = "a-long-secret-of-the-pipeline-0123456789"

// posTags are the moving tags of a releaseCentre, in the order in which its tests write versions.
var posTags = []string{"pos/till", "pos/pay", "pos/menu"}

// releaseCentre is a centre whose shops switch the tags stable of posTags together.
type releaseCentre struct {
	*testing.T
	bin, addr, secretFile string
	pipeline              *client.Client
	reader                *client.Client // may only list pos/till
	shops                 []*process
	centre                *process
}

func newReleaseCentre(t *testing.T, shops int) *releaseCentre {
	c := &releaseCentre{T: t, bin: build(t)}
	data := t.TempDir()
	c.centre = serve(t, c.bin, "--data", data)
	c.addr = c.centre.addr
	c.secretFile = filepath.Join(data, "mesh.secret")
	c.ok("robot add root --admin")
	c.pipeline = c.addRobot("ci")
	c.reader = c.addRobot("reader")
	c.apply(`rules: [{who: [ci], repositories: ["**"], allow: [pull, push, list]}, {who: [reader], repositories: [pos/till], allow: [list]}]`)
	c.ok("pin add --site shop-* --repo pos/** --tag stable --together")
	for i := 1; i <= shops; i++ {
		token := filepath.Join(t.TempDir(), "token")
		c.must(os.WriteFile(token, []byte(c.run(fmt.Sprintf("edge add shop-%d --label ring=%[1]d --allow pos/**", i), nil).stdout), 0o600))
		c.shops = append(c.shops, serve(t, c.bin, "--data", t.TempDir(), "--edge-of", "http://"+c.addr, "--edge-token-file", token))
	}
	return c
}

func (c *releaseCentre) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *releaseCentre) apply(document string) {
	file := filepath.Join(c.TempDir(), "mesh.yaml")
	c.must(os.WriteFile(file, []byte(document), 0o600))
	c.ok("apply -f " + file)
}

func (c *releaseCentre) addRobot(name string) *client.Client {
	if got := c.run("robot add "+name+" --secret-stdin", strings.NewReader(pipelineSecret)); got.code != 0 {
		c.Fatalf("%+v", got)
	}
	return client.New(client.Config{Server: "http://" + c.addr, Account: name, Password: pipelineSecret})
}

// run runs a command as the operator. Without stdin, it is a script's.
func (c *releaseCentre) run(line string, stdin io.Reader) outcome {
	if stdin == nil {
		stdin = strings.NewReader("")
	}
	got := runInProcess(c.T, c.addr, c.secretFile, stdin, line)
	c.Logf("$ flotilla %s\n%s%s", line, got.stdout, got.stderr)
	return got
}

func squeezeOutput(got outcome) string {
	return regexp.MustCompile(` +`).ReplaceAllString(got.stdout+got.stderr, " ")
}

// expect returns the output of a command, in which each of patterns must match once runs of spaces are single ones.
func (c *releaseCentre) expect(code int, line string, patterns ...string) string {
	c.Helper()
	got := c.run(line, nil)
	out := squeezeOutput(got)
	if got.code != code {
		c.Fatalf("%s: exit code %d", line, got.code)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(out) {
			c.Fatalf("%s: the output lacks %q", line, pattern)
		}
	}
	return out
}

func (c *releaseCentre) ok(line string, patterns ...string) string {
	c.Helper()
	return c.expect(0, line, patterns...)
}

func encodeVersion(repo, version string) string {
	return fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[],"annotations":{"name":"%s:%s"}}`, oci.TypeIndex, repo, version)
}

func nameVersion(repo, version string) string {
	return repo + "@" + digest.FromString(encodeVersion(repo, version)).String()
}

// send makes a request as the pipeline, and returns the status and the body of the response.
func (c *releaseCentre) send(method, path, body string) (int, string) {
	request, err := http.NewRequestWithContext(c.Context(), method, "http://"+c.addr+path, strings.NewReader(body))
	c.must(err)
	request.SetBasicAuth("ci", pipelineSecret)
	request.Header.Set("Content-Type", oci.TypeIndex)
	request.Header.Set("Accept", "text/html")
	response, err := http.DefaultClient.Do(request)
	c.must(err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	c.must(err)
	return response.StatusCode, string(text)
}

// push pushes a version under its own tag, and under the further ones.
func (c *releaseCentre) push(repo, version string, tags ...string) {
	c.Helper()
	for _, tag := range append([]string{version}, tags...) {
		if status, body := c.send(http.MethodPut, "/v2/"+repo+"/manifests/"+tag, encodeVersion(repo, version)); status != http.StatusCreated {
			c.Fatalf("push of %s:%s: %d %s", repo, tag, status, body)
		}
	}
}

// release makes each of releases with one batch. "232" stands for till v2, pay v3 and menu v2.
func (c *releaseCentre) release(releases ...string) {
	c.Helper()
	for _, versions := range releases {
		var batch admin.TagBatch
		for i, repo := range posTags {
			c.push(repo, "v"+versions[i:i+1])
			batch.Tags = append(batch.Tags, admin.BatchTag{Repository: repo, Image: "v" + versions[i:i+1], Tag: "stable"})
		}
		_, err := c.pipeline.SetTags(c.Context(), batch)
		c.must(err)
	}
}

// awaitVersions waits until the tags stable of a mesh name these versions.
func (c *releaseCentre) awaitVersions(mesh *client.Client, versions string) {
	c.Helper()
	await(c.T, "the versions "+versions, func() error {
		for i, repo := range posTags {
			got, err := mesh.Outline(c.Context(), repo, "stable")
			if err != nil || repo+"@"+got.Digest.String() != nameVersion(repo, "v"+versions[i:i+1]) {
				return fmt.Errorf("%s is %s: %v", repo, got.Digest, err)
			}
		}
		return nil
	})
}

func (c *releaseCentre) awaitShop(i int, versions string) {
	c.Helper()
	c.awaitVersions(client.New(client.Config{Server: "http://" + c.shops[i-1].addr}), versions)
}

// awaitSites waits until so many sites serve and have staged the current release.
func (c *releaseCentre) awaitSites(serving, staged int) {
	c.Helper()
	await(c.T, "the reports of the shops", func() error {
		if r := c.listReleases()[0]; r.Serving.Count != serving || r.Staged.Count != staged {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

func (c *releaseCentre) listReleases() []admin.Release {
	list, err := c.pipeline.Releases(c.Context(), admin.ReleaseQuery{Repository: "pos/**", Tag: "stable"})
	c.must(err)
	return list.Groups[0].Releases
}

func TestALongRecallSaysHowFarItGoesAndAsks(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 0)
	c.release("111", "112", "222", "332")
	recall := "block add " + nameVersion("pos/menu", "v2") + " --reason bad --rollback"
	const rows = `pos/menu:stable v2 v1 \S+ \S+ 3 releases back 0\npos/pay:stable v3 v1 .*\npos/till:stable v3 v1 `
	out := c.ok(recall+" --dry-run", "With --rollback:\n.*\n"+rows, "pos/menu:v2 would be blocked\n")
	if strings.Contains(out, "guess") {
		t.Error("a recorded release is called a guess")
	}
	person, program := terminal(t)
	_, err := io.WriteString(person, "n\n")
	c.must(err)
	if got := c.run(recall, program); got.code != commands.ExitFailed || !strings.Contains(got.stderr, "3 releases back") {
		t.Fatalf("on a terminal: %+v", got)
	}
	c.ok("block list", "no image is blocked")
	c.ok(recall, rows)
	c.awaitVersions(c.pipeline, "111")
	c.ok("releases", `v1 v1 v1 - current; recall of a blocked image; rollback to `, `ci v2\(blocked\) v3 v3 - rolled back; blocked`)
}

func TestTheUndoOfHistoryAndActivityMixesNoReleases(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 0)
	undo := func(filter string, patterns ...string) {
		_, lines, _ := strings.Cut(c.ok("history "+filter, patterns...), "To undo:\n")
		if strings.Count(lines, "flotilla ") != 1 {
			t.Fatalf("to undo: %s", lines)
		}
		c.ok(strings.TrimPrefix(lines, " flotilla "))
	}
	c.release("111", "222", "232")
	undo("pos/**:stable", `pos/pay:stable v3 v2 .* 1 release back`)
	c.awaitVersions(c.pipeline, "222")
	c.release("444")
	undo("pos/till:stable", `pos/menu:stable v4 v2 `)
	c.awaitVersions(c.pipeline, "222")

	c.release("555")
	_, page := c.send(http.MethodGet, "/activity", "")
	links := regexp.MustCompile(`href="(/releases/rollback[^"]*)">Undo`).FindAllStringSubmatch(page, -1)
	if len(links) != 1 {
		t.Fatalf("the buttons lead to %q", links)
	}
	_, page = c.send(http.MethodGet, links[0][1], "")
	form := regexp.MustCompile(`action="([^"]*)"><button>Move 3 tags`).FindStringSubmatch(page)
	if form == nil || !strings.Contains(page, "1 release back") {
		t.Fatal(page)
	}
	for _, want := range []int{http.StatusOK, http.StatusConflict} { // the second is a double click
		if status, page := c.send(http.MethodPost, html.UnescapeString(form[1]), ""); status != want {
			t.Fatalf("%d %s", status, page)
		}
	}
	c.awaitVersions(c.pipeline, "222")
	repo, d, _ := strings.Cut(nameVersion("pos/pay", "v1"), "@")
	if _, page := c.send(http.MethodGet, "/tags/set/preview?to=stable&repo="+repo+"&ref="+d, ""); !strings.Contains(page, "pos/menu:stable, pos/till:stable") {
		t.Errorf("the preview for one tag does not mention the others: %s", page)
	}

	c.ok("pin remove --site shop-* --repo pos/** --tag stable")
	c.release("666", "676")
	undo("pos/**:stable")
	c.awaitVersions(c.pipeline, "666")
}

func TestARecallSaysWhenItGuessesAndHowToCorrectThat(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 0)
	for image := range strings.FieldsSeq("till:v1 pay:v1 menu:v1 menu:v2 till:v3 pay:v3 menu:v3") {
		name, version, _ := strings.Cut(image, ":")
		c.push("pos/"+name, version, "stable")
	}
	c.ok("releases pos/**:stable", `v2 v3 v3 - guessed from push times; made of 3 pushes`)
	c.ok("rollback pos/**:stable --dry-run", "warning: the earlier release is a guess")
	recall := "block add " + nameVersion("pos/menu", "v3") + " --reason bad --rollback"
	c.ok(recall+" --dry-run --json", `"guessed":true`)
	out := c.ok(recall, "warning: the earlier release is a guess.*pos/pay:stable, pos/till:stable may belong to the bad release")
	c.awaitVersions(c.pipeline, "332")
	c.ok(regexp.MustCompile(`run flotilla (tag .* stable)`).FindStringSubmatch(out)[1])
	c.awaitVersions(c.pipeline, "112")
}

func TestResumeAndRecallSayWhatPausedSitesSwitch(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 2)
	c.release("111")
	c.awaitSites(2, 0)
	c.ok("edge pause shop-*")
	c.release("221")
	c.awaitSites(0, 2)
	c.ok("edge resume shop-* --label ring=1", `pos/till:stable v1 v2 .* 1 release ahead 1 \(shop-1\)\nresumed 1 site`)
	c.awaitSites(1, 1)
	c.ok("releases pos/**:stable", `ci v1 v2 v2 1 current; staged at 1 site\n.* ci v1 v1 v1 1 -`)
	if r := c.listReleases()[0]; len(r.Serving.Names)+len(r.Staged.Names) > 0 {
		t.Errorf("a pipeline learns the names of sites: %+v", r)
	}
	c.ok("rollback pos/**:stable --dry-run", `1 release back 1 \(shop-1\), not counting 1 paused site`)

	c.release("231")
	c.awaitSites(1, 1)
	c.ok("block add "+nameVersion("pos/pay", "v3")+" --reason bad --rollback", "paused sites: 1; none of them serves the image")
	c.awaitSites(1, 1)
	c.ok("edge resume shop-* --dry-run", `pos/pay:stable v1 v2 .* 1 \(shop-2\)\n.*\nwhen sites switch: 1 \(shop-2\) immediately\nwould resume 2 sites`)
	c.ok("edge list", "shop-2 staged")

	c.ok("block add "+nameVersion("pos/pay", "v1")+" --reason bad", `shop-2 is paused, but switches to a replacement anyway`, `[Aa]t paused sites:\n.*\npos/pay:stable v1 v2 .*\npos/till:stable v1 v2 `)
	c.awaitShop(2, "221")
}

// The cases with a source in brackets were reported against other tools.
func TestRollbacksGoBackOneReleaseAfterAnother(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 1)
	const rollback = "rollback pos/**:stable"
	c.release("111")
	c.expect(commands.ExitFailed, rollback+" --yes", "no earlier release") // (Manoj-engineer/k8squest#9)
	c.release("222", "232", "443")
	before := c.listReleases()
	c.expect(commands.ExitFailed, rollback, "add --yes")
	c.ok(rollback+" --dry-run --yes", "3 tags would be rolled back to the release "+before[1].ID)
	c.awaitVersions(c.pipeline, "443")
	c.awaitSites(1, 0)

	c.ok(rollback+" --yes", `pos/till:stable v4 v2 .* 1 release back 1 `, "again would roll back to an even older release", "--to "+before[0].ID+" --server "+c.addr)
	c.awaitShop(1, "232")
	c.ok(rollback+" --yes", `pos/pay:stable v3 v2 `) // (kubernetes/website#6921)
	c.awaitShop(1, "222")
	for i, r := range c.listReleases()[2:] { // (kubernetes/website#26081)
		if r.ID != before[i].ID || r.TakenBack != (i < 2) {
			t.Errorf("%+v was %+v", r, before[i])
		}
	}
	c.ok("releases")
	c.ok(rollback+" --yes --to "+before[0].ID, "2 releases ahead") // (helm/helm#6133)
	c.awaitShop(1, "443")
	c.ok(rollback+" --yes --to "+before[0].ID, "already point to")        // (lensapp/lens#2954)
	c.expect(commands.ExitFailed, rollback+" --yes --to 1", "no release") // (helm/helm#5982)
	c.expect(commands.ExitUsage, rollback+" --yes --to=", "needs the ID")
	c.ok("rollback pos/till:stable --dry-run", "also has pos/menu:stable, pos/pay:stable")

	request := admin.RollbackRequest{Repository: "pos/**", Tag: "stable", To: before[3].ID}
	plan, err := c.pipeline.PreviewRollback(c.Context(), request)
	c.must(err)
	c.release("553")
	request.Plan = plan.Plan
	if _, err := c.pipeline.RollBackRelease(c.Context(), request); client.StatusCode(err) != http.StatusConflict {
		t.Fatalf("after another release: %v", err)
	}

	c.ok("block add " + nameVersion("pos/till", "v4") + " --reason bad")
	c.ok("rm --yes " + nameVersion("pos/pay", "v2"))
	c.expect(commands.ExitFailed, rollback+" --yes --to "+before[0].ID, "is blocked")
	c.expect(commands.ExitFailed, rollback+" --yes --to "+before[2].ID, "flotilla undelete")
	c.ok("releases --limit 5", `sha256:\w+\(deleted\) v2 - .*incomplete`, "--before ")
	c.ok(rollback+" --yes", "skipped the release .* is blocked", "3 releases back") // (helm/helm#5237, curie-eng/curie#2018)
	c.awaitShop(1, "111")
}

func TestReleasesOfListsAndOfNewestPins(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 0)
	file := filepath.Join(t.TempDir(), "images.txt")
	c.ok("pin add --site lab --repo lab/** --newest 1 --together")
	for _, version := range []string{"v1", "v2"} {
		for _, repo := range []string{"lab/a", "lab/b", "ship/a", "ship/b"} {
			c.push(repo, version)
		}
		c.must(os.WriteFile(file, []byte("ship/a:"+version+"\nship/b:"+version), 0o600))
		c.ok("pin add --site ship --together --images " + file)
	}
	c.ok("releases", `lab/\*\*:\* for lab\n.*\n.* ci v2 v2 - current; made of 2 pushes\n.* v1 v1 - guessed`, `list images.txt for ship\n.*\n.* v2 v2 - current\n.* v1 v1 - -`)
	c.expect(commands.ExitFailed, "rollback lab/** --yes", "--newest.*new, higher version tag")
	c.expect(commands.ExitFailed, "rollback ship/** --yes", "list images.txt.*earlier image list")
	c.ok("block add "+nameVersion("ship/a", "v2")+" --reason bad --rollback", `ship/a v2 v1 .* 1 release back 0\nship/b v2 v1 `)
	c.ok("block add "+nameVersion("lab/a", "v2")+" --reason bad --rollback", `lab/a v2 v1 .* 1 release back 0\nlab/b v2 v1 `, "is a guess")
}

func TestReleasesFollowTheAccessPolicy(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 0)
	c.release("111", "222")
	list, err := c.reader.Releases(c.Context(), admin.ReleaseQuery{})
	c.must(err)
	request := admin.RollbackRequest{Repository: "pos/**", Tag: "stable"}
	plan, err := c.reader.PreviewRollback(c.Context(), request)
	c.must(err)
	if text := fmt.Sprint(list, plan); !strings.Contains(text, "pos/till") || regexp.MustCompile(`pos/pay|shop-`).MatchString(text) {
		t.Errorf("an account that may list only pos/till gets %s", text)
	}
	request.Plan = plan.Plan
	if _, err := c.reader.RollBackRelease(c.Context(), request); client.StatusCode(err) != http.StatusForbidden {
		t.Errorf("without the right to push: %v", err)
	}
	c.apply(`immutable: [{repositories: [pos/pay], tags: [stable]}]`)
	c.expect(commands.ExitFailed, "rollback pos/**:stable --dry-run", "immutable")
	c.ok("releases", `ci v2 v2 v2 - current\n`)
}
