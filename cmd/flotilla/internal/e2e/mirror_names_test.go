package e2e

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node"
)

// getAuthorized sends a GET with an Authorization header, and expects the status want.
func (n *operatedNode) getAuthorized(path, authorization string, want int) (http.Header, []byte) {
	n.t.Helper()
	req, err := http.NewRequest(http.MethodGet, "http://"+n.cfg.Listen+path, nil)
	if err != nil {
		n.t.Fatal(err)
	}
	req.Header.Set("Authorization", authorization)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		n.t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != want {
		n.t.Errorf("GET %s: %s, want %d: %.200s %v", path, resp.Status, want, body, err)
	}
	return resp.Header, body
}

func TestScopesAreResolvedLikeRequests(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a"})
	hub := startUpstream(t)
	hub.Image("library/python", "amd64", []int{100}, "3")
	n.run("user add ann --admin --password-stdin")
	n.run("user add ci --password-stdin")
	n.run("upstream add docker.io --url " + hub.URL)
	n.run("apply -f " + n.saveFile(`rules: [{who: [ci], repositories: ["docker.io/library/p*", "library/**"], allow: [pull, list]}]`))
	password := "Basic " + base64.StdEncoding.EncodeToString([]byte("ci:"+n.stdin))
	servicePattern := regexp.MustCompile(`service="([^"]*)"`)
	for _, row := range []struct {
		ping, scope, path string
		want              int
	}{
		{"/v2/", "docker.io/python", "/v2/docker.io/python", 200},
		{"/v2/", "docker.io/python", "/v2/docker.io/library/python", 200},
		{"/v2/", "index.docker.io/library/python", "/v2/index.docker.io/library/python", 200},
		{"/docker.io/v2/", "library/python", "/docker.io/v2/library/python", 200},
		{"/docker.io/v2/", "python", "/docker.io/v2/python", 200},
		{"/docker.io/v2/", "docker.io/library/python", "/docker.io/v2/python", 200},

		{"/v2/", "docker.io/perl", "/v2/docker.io/python", 401},
		{"/v2/", "library/python", "/docker.io/v2/library/python", 401}, // the token is for the mesh's own repository
		{"/v2/", "docker.io/ruby", "/v2/docker.io/ruby", 403},
		{"/docker.io/v2/", "library/ruby", "/docker.io/v2/library/ruby", 403},
	} {
		header, _ := n.getAuthorized(row.ping, "", 401)
		service := servicePattern.FindStringSubmatch(header.Get("WWW-Authenticate"))[1]
		_, body := n.getAuthorized("/v2/token?service="+service+"&scope=repository:"+row.scope+":pull", password, 200)
		var issued struct{ Token string }
		if err := json.Unmarshal(body, &issued); err != nil {
			t.Fatal(err)
		}
		n.getAuthorized(row.path+"/manifests/3", "Bearer "+issued.Token, row.want)
		n.getAuthorized(row.path+"/tags/list", "Bearer "+issued.Token, row.want)
	}
}

func TestSyncFollowsBareNumbersBesideBuilds(t *testing.T) {
	t.Parallel()
	n := startOperatedNode(t, node.Config{Name: "a"})
	hub := startUpstream(t)
	n.run("upstream add hub.test --url " + hub.URL)
	tags := strings.Fields("11-jre 17 17-jre 17.0.13_11-jre 21 21-jre 21.0.5_11-jre 21.0.5_11-jdk-nanoserver 8u432-b06-jre latest")
	for _, row := range []struct{ name, flags, want string }{
		{"range", "--tag *-jre --semver >=17", "17-jre 21-jre"},
		{"newest", "--newest 1", "21"},
		{"builds", "--tag *_*-jre --tag latest --newest 1", "21.0.5_11-jre latest"},
	} {
		repo := "hub.test/" + hub.Name(row.name)
		first := hub.Image(hub.Name(row.name), "amd64", []int{100}, tags...)
		n.run("sync add " + repo + " " + row.flags)
		n.awaitTags(repo, first.Digest, row.want)
		moved := hub.Image(hub.Name(row.name), "amd64", []int{200}, tags...)
		n.run("sync run " + repo)
		n.awaitTags(repo, moved.Digest, row.want)
	}
}

// awaitTags waits until the image d has exactly the tags in want. The list does not ask the upstream, as a pull would.
func (n *operatedNode) awaitTags(repo string, d digest.Digest, want string) {
	n.t.Helper()
	await(n.t, "the tags "+want, func() error {
		var list admin.TagList
		if err := json.Unmarshal([]byte(n.try("tags --json "+repo).stdout), &list); err != nil {
			return err
		}
		var tags []string
		for _, tag := range list.Tags {
			if tag.Digest == d {
				tags = append(tags, tag.Tag)
			}
		}
		slices.Sort(tags)
		if strings.Join(tags, " ") != want {
			return fmt.Errorf("%s has %q", repo, tags)
		}
		return nil
	})
}
