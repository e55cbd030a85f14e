package node

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// signedIndex is an image of two platforms, with a signature under a tag and a referrer.
type signedIndex struct {
	index, signature, referrer image
	platforms                  [2]image
}

func (s signedIndex) manifests() []image {
	return []image{s.index, s.signature, s.referrer, s.platforms[0], s.platforms[1]}
}

func (s signedIndex) signatureTag() string { return "sha256-" + s.index.digest.Encoded() + ".sig" }

// pushSignedIndex pushes a signedIndex to the repository app.
func (c *cluster) pushSignedIndex(tags ...string) (s signedIndex) {
	c.t.Helper()
	var entries []string
	for i, architecture := range []string{"amd64", "arm64"} {
		p := newImage(1000)
		c.push(0, "app", p.digest.String(), p)
		s.platforms[i], entries = p, append(entries, fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d,"platform":{"os":"linux","architecture":%q}}`,
			v1.MediaTypeImageManifest, p.digest, len(p.manifest), architecture))
	}
	s.index.manifest = fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`, v1.MediaTypeImageIndex, strings.Join(entries, ","))
	s.index.digest = digest.FromBytes(s.index.manifest)
	for _, ref := range append(tags, s.index.digest.String()) {
		c.do(0, http.StatusCreated, http.MethodPut, "/v2/app/manifests/"+ref, s.index.manifest, "Content-Type", v1.MediaTypeImageIndex)
	}
	s.signature, s.referrer = newImage(100), newImage(100)
	s.referrer.manifest = fmt.Appendf(nil, `{"subject":{"mediaType":%q,"digest":%q,"size":%d},%s`, v1.MediaTypeImageIndex, s.index.digest, len(s.index.manifest), s.referrer.manifest[1:])
	s.referrer.digest = digest.FromBytes(s.referrer.manifest)
	c.push(0, "app", s.signatureTag(), s.signature)
	c.push(0, "app", s.referrer.digest.String(), s.referrer)
	return s
}

// pullSignedIndex pulls every part of s, and checks that its attachments can be found.
func (c *cluster) pullSignedIndex(i int, s signedIndex, tags ...string) {
	c.t.Helper()
	for _, m := range s.manifests() {
		c.pull(i, "app", m.digest.String(), m)
	}
	for _, tag := range tags {
		c.pull(i, "app", tag, s.index)
	}
	c.pull(i, "app", s.signatureTag(), s.signature)
	if list := c.do(i, http.StatusOK, http.MethodGet, "/v2/app/referrers/"+s.index.digest.String(), nil).body; !strings.Contains(string(list), s.referrer.digest.String()) {
		c.t.Errorf("the referrers are %s", list)
	}
}

// deleteAsRm deletes a target in the repository app, as flotilla rm does.
func (c *cluster) deleteAsRm(target admin.DeletionTarget) {
	c.t.Helper()
	target.Repository = "app"
	request := admin.DeletionRequest{Targets: []admin.DeletionTarget{target}}
	for range 2 { // the preview, then the deletion
		result, err := c.webhookClient(0).Delete(c.t.Context(), request)
		if err != nil {
			c.t.Fatal(err)
		}
		request.Plan = result.Plan
	}
}

func (c *cluster) deleteAsClient(ref string) {
	c.t.Helper()
	c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/manifests/"+ref, nil)
}

func (c *cluster) deleteBlobAsClient(d digest.Digest) {
	c.t.Helper()
	c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/app/blobs/"+d.String(), nil)
	c.do(0, http.StatusNotFound, http.MethodGet, "/v2/app/blobs/"+d.String(), nil)
}

func (c *cluster) mustUndelete(i int, ref string) admin.Undeletion {
	c.t.Helper()
	result, err := c.webhookClient(i).Undelete(c.t.Context(), admin.UndeleteQuery{Repository: "app", Reference: ref})
	if err != nil {
		c.t.Fatalf("undelete %s: %v", ref, err)
	}
	return result
}

func (c *cluster) refusesUndelete(by *client.Client, ref, want string) {
	c.t.Helper()
	if _, err := by.Undelete(c.t.Context(), admin.UndeleteQuery{Repository: "app", Reference: ref}); err == nil || !strings.Contains(err.Error(), want) {
		c.t.Errorf("undelete %s: %v, want %q", ref, err, want)
	}
}

func (c *cluster) readTagInfo(i int, repo, tag string) admin.TagInfo {
	c.t.Helper()
	list, err := c.webhookClient(i).Tags(c.t.Context(), repo)
	at := slices.IndexFunc(list.Tags, func(info admin.TagInfo) bool { return info.Tag == tag })
	if at < 0 {
		c.t.Fatalf("no tag %s: %v", tag, err)
	}
	return list.Tags[at]
}

// collectUntilGone runs garbage collection until no node has one of the blobs.
func (c *cluster) collectUntilGone(blobs ...digest.Digest) {
	c.t.Helper()
	c.await("the bytes to go", func() error {
		c.operate(0, http.StatusAccepted, http.MethodPost, "gc")
		for _, d := range blobs {
			if at := c.holders(d, c.others()); len(at) > 0 {
				return fmt.Errorf("%s is held by %v", d, at)
			}
		}
		return nil
	})
}

func TestUndeleteAfterGarbageCollection(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Replicas, cfg.Unused = 2, unused })
		c.applyDocument("settings: {keepDeleted: 1d}")
		s := c.pushSignedIndex("prod", "pr-7")
		pushed := c.readTagInfo(0, "app", "prod").Set
		c.deleteAsRm(admin.DeletionTarget{Digest: s.index.digest.String()})
		for i := range c.nodes {
			c.do(i, http.StatusNotFound, http.MethodGet, "/v2/app/manifests/prod", nil)
			for _, m := range s.manifests() {
				c.do(i, http.StatusNotFound, http.MethodGet, "/v2/app/manifests/"+m.digest.String(), nil)
			}
		}

		c.collectUntilGone(c.pushBlob(0, "app", 100)) // it became unused later than the layers
		c.do(0, http.StatusNotFound, http.MethodHead, "/v2/app/blobs/"+s.platforms[0].largestBlob().String(), nil)
		if g, err := c.webhookClient(1).Garbage(t.Context(), 0); err != nil || g.LaterBytes < 2000 || time.Until(g.LaterAfter) < 23*time.Hour {
			t.Errorf("gc reports %+v, %v", g, err)
		}

		if got := c.mustUndelete(1, "prod").Images; len(got) != 1 || got[0].Platforms != 2 || got[0].Attachments != 2 {
			t.Errorf("%+v returned", got)
		}
		if set := c.readTagInfo(2, "app", "prod").Set; !set.Equal(pushed) {
			t.Errorf("the tag was set at %v, want %v", set, pushed)
		}
		c.applyDocument("settings: {keepDeleted: " + unused.String() + "}")
		c.collectUntilGone(c.pushBlob(0, "app", 100)) // nothing of the deletion is still due
		for i := range c.nodes {
			c.pullSignedIndex(i, s, "prod", "pr-7")
		}
	})
}

func TestSpaceReturnsWhenGCSays(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const day = 5 * time.Minute
		c := newCluster(t, 1, func(cfg *Config) { cfg.Unused = day })
		img := newImage(1000)
		c.push(0, "app", "v1", img)
		c.deleteAsRm(admin.DeletionTarget{Digest: img.digest.String()})
		time.Sleep(time.Second) // a link must be older than the preview

		g, err := c.webhookClient(0).Garbage(t.Context(), 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, row := range []struct {
			offset time.Duration
			copies int
		}{{-day / 10, 1}, {day / 10, 0}} {
			time.Sleep(time.Until(g.LaterAfter.Add(row.offset)))
			c.nodes[0].expireAndReconcile(t.Context())
			if got := len(c.holders(img.layer(), c.others())); got != row.copies {
				t.Errorf("%v after the time that gc names, the layer has %d copies, want %d", row.offset, got, row.copies)
			}
		}
	})
}

func TestUndeleteABlob(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Unused = unused })
		c.applyDocument("settings: {keepDeleted: 1d}")
		img := newImage(1000)
		c.push(0, "app", "v1", img)
		layer, loose := img.largestBlob(), c.pushBlob(0, "app", 100)
		expectInHistory := func(d digest.Digest, fate string) {
			t.Helper()
			history, err := c.webhookClient(0).History(t.Context(), client.HistoryQuery{Repo: "app"})
			if !slices.ContainsFunc(history.Changes, func(change admin.TagChange) bool {
				return change.Change == admin.ChangeBlobDeleted && change.Before == d && change.BeforeIs == fate && !change.Final
			}) {
				t.Errorf("%s must be %q in %+v, %v", d, fate, history, err)
			}
		}
		c.deleteBlobAsClient(loose)
		c.deleteBlobAsClient(layer)
		c.collectUntilGone(c.pushBlob(0, "app", 100)) // it became unused later
		expectInHistory(layer, admin.ImageDeleted)
		if g, err := c.webhookClient(0).Garbage(t.Context(), 0); err != nil || g.LaterBytes < 1100 {
			t.Errorf("gc reports %+v, %v", g, err)
		}
		form := "/undelete?repo=app&ref=sha256%3a" + layer.Encoded()
		for _, path := range []string{"/activity", "/images/app"} {
			if page := c.readPage(http.StatusOK, path); !strings.Contains(page, strings.ReplaceAll(form, "&", "&amp;")) {
				t.Errorf("%s does not offer the blob: %s", path, page)
			}
		}
		c.do(0, http.StatusOK, http.MethodPost, form, nil, "Accept", "text/html", "Origin", c.url(0, ""), "Sec-Fetch-Site", "same-origin")
		expectInHistory(layer, "")
		c.mustUndelete(0, loose.String()[:19])
		c.do(0, http.StatusOK, http.MethodGet, "/v2/app/blobs/"+loose.String(), nil)

		c.deleteBlobAsClient(loose)
		c.applyDocument("settings: {keepDeleted: " + unused.String() + "}")
		c.collectUntilGone(loose)
		expectInHistory(loose, admin.ImageGone)
		c.refusesUndelete(c.webhookClient(0), loose.String(), "can be restored for")
		c.pull(0, "app", "v1", img)
	})
}

// Clean-up scripts delete the layers first, because the manifest lists them.
func TestUndeleteBringsTheLayersThatWereDeletedFirst(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, img := newCluster(t, 1), newImage(100)
		c.push(0, "app", "v1", img)
		for deleted, selected := range map[string]string{img.digest.String(): "v1", "v1": ""} {
			for d := range img.blobs {
				c.deleteBlobAsClient(d)
			}
			c.deleteAsClient(deleted)
			c.mustUndelete(0, selected)
			c.pull(0, "app", "v1", img)
		}
	})
}

func TestDeletionBecomesFinal(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Unused = unused })
		img, pushedAgain := newImage(1000), newImage(1000)
		for tag, one := range map[string]image{"v1": img, "v2": pushedAgain} {
			c.push(0, "app", tag, one)
			c.deleteAsClient(one.digest.String())
		}
		c.push(0, "app", "v2", pushedAgain)
		c.collectUntilGone(img.largestBlob(), c.pushBlob(0, "app", 100))
		c.refusesUndelete(c.webhookClient(0), "v1", "is gone")
		c.refusesUndelete(c.webhookClient(0), img.digest.String(), "can be restored for")
		c.pull(0, "app", "v2", pushedAgain)
	})
}

func TestPurgeMakesAllDeletionsFinal(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.applyDocument("settings: {keepDeleted: 30d}")
		first, second := c.pushSignedIndex("v1"), c.pushSignedIndex("v2")
		c.deleteBlobAsClient(first.platforms[0].largestBlob())
		c.deleteAsRm(admin.DeletionTarget{Digest: first.index.digest.String()})
		c.deleteAsRm(admin.DeletionTarget{All: true})
		var want int64
		all := slices.Concat(first.manifests(), second.manifests())
		for _, m := range all {
			for _, blob := range m.blobs {
				want += int64(len(blob))
			}
		}
		if g, err := c.webhookClient(1).Garbage(t.Context(), 0); err != nil || g.LaterBytes != want {
			t.Errorf("the preview has %+v, %v; want %d bytes", g, err, want)
		}
		c.await("the bytes to go", func() error {
			_, err := c.webhookClient(2).PurgeDeleted(t.Context())
			for _, m := range all {
				for d := range m.blobs {
					if at := c.holders(d, c.others()); len(at) > 0 {
						return fmt.Errorf("%s is held by %v: %v", d, at, err)
					}
				}
			}
			return err
		})
		for i := range c.nodes {
			c.refusesUndelete(c.webhookClient(i), "v1", "is gone")
			c.refusesUndelete(c.webhookClient(i), second.index.digest.String(), "not after flotilla gc --deleted")
		}
		if page := c.readPage(http.StatusOK, "/activity"); strings.Contains(page, "/undelete?") {
			t.Errorf("the page offers to undo: %s", page)
		}
	})
}

func TestUndeleteAfterHousekeeping(t *testing.T) {
	t.Parallel()
	for name, document := range map[string]string{
		"expiry":    "settings: {keepDeleted: 1d, keepUntagged: 3s}",
		"retention": "settings: {keepDeleted: 1d}\nretention: [{repositories: [app], tags: [v*]}, {repositories: [app], for: 3s, untagged: 3s}]",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, 1, func(cfg *Config) { cfg.Unused = unused })
				c.applyDocument(document)
				s := c.pushSignedIndex("pr-1")
				for i := range 10 { // so that the deletion is not a large one
					c.push(0, "app", fmt.Sprint("v", i), newImage(10))
				}
				if name == "expiry" {
					c.deleteAsClient("pr-1")
				}
				c.await("all parts to be deleted, and in the history", func() error {
					c.operate(0, http.StatusAccepted, http.MethodPost, "gc")
					history, err := c.webhookClient(0).History(t.Context(), client.HistoryQuery{Repo: "app"})
					for _, m := range s.manifests() {
						if !slices.ContainsFunc(history.Changes, func(change admin.TagChange) bool {
							return change.Change == admin.ChangeDeleted && change.Before == m.digest && change.BeforeIs == admin.ImageDeleted
						}) {
							return fmt.Errorf("%s is not: %v", m.digest, err)
						}
					}
					return nil
				})
				c.applyDocument("settings: {keepUntagged: forever}\nretention: []")
				c.mustUndelete(0, "pr-1")
				c.pullSignedIndex(0, s, "pr-1")
			})
		})
	}
}

func TestUndeleteMovesNoTag(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		old, successor := newImage(100), newImage(100)
		for _, tag := range []string{"latest", "v1", "v2"} {
			c.push(0, "app", tag, old)
		}
		c.deleteAsClient(old.digest.String())
		c.push(0, "app", "latest", successor)
		c.push(0, "app", "v1", successor)
		c.applyDocument(`immutable: [{repositories: [app], tags: ["v*"]}]`)
		c.refusesUndelete(c.webhookClient(0), "latest", "app:latest exists")
		c.mustUndelete(0, old.digest.String())
		c.pull(0, "app", "latest", successor)
		c.pull(0, "app", "v1", successor)
		c.pull(0, "app", "v2", old)
	})
}

func TestUndeletedTagBringsNoWithdrawnSignature(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.pushSignedIndex("v1")
		c.deleteAsClient(s.referrer.digest.String())
		c.deleteAsClient("v1")
		c.mustUndelete(0, "v1")
		c.do(0, http.StatusNotFound, http.MethodGet, "/v2/app/manifests/"+s.referrer.digest.String(), nil)
	})
}

func TestUndeleteObeysQuotas(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.applyDocument("quotas: [{repositories: [app], bytes: 1MiB}]")
		old, successor := newImage(700<<10), newImage(700<<10)
		c.push(0, "app", "v1", old)
		c.deleteAsClient(old.digest.String())
		c.push(0, "app", "v2", successor) // a deleted image does not count
		c.refusesUndelete(c.webhookClient(0), "v1", "quota")
		c.do(0, http.StatusNotFound, http.MethodGet, "/v2/app/manifests/v1", nil)
		c.deleteAsClient(successor.digest.String())
		c.mustUndelete(0, "v1")
		c.pull(0, "app", "v1", old)
		if err := c.tryPush(0, "app", "v2", successor); err == nil {
			t.Error("the image that has returned does not count")
		}
	})
}

func TestUndeleteObeysRights(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		deleted, untagged := newImage(100), newImage(100)
		c.push(0, "app", "deleted", deleted)
		c.push(0, "app", "untagged", untagged)
		c.deleteAsClient(deleted.digest.String())
		c.deleteAsClient("untagged")
		blob := c.pushBlob(0, "app", 100)
		c.deleteBlobAsClient(blob)
		c.addAnnAndCI()
		ci := client.New(client.Config{HTTPClient: simnet.Of(t).Client(), Server: c.url(0, ""), Account: "ci", Password: "a long password"})
		for _, row := range []struct {
			rights, tag string
			want        int
		}{
			{"pull, list, delete", "untagged", http.StatusForbidden},
			{"pull, push, delete", "untagged", http.StatusForbidden},
			{"pull, push, list", "deleted", http.StatusForbidden},
			{"pull, push, list", blob.String(), http.StatusForbidden},
			{"pull, push, list, delete", blob.String(), 0},
			{"pull, push, list", "untagged", 0},
			{"pull, push, list, delete", "deleted", 0},
		} {
			c.applyDocument("rules: [{who: [ci], repositories: [app], allow: [" + row.rights + "]}]")
			if _, err := ci.Undelete(t.Context(), admin.UndeleteQuery{Repository: "app", Reference: row.tag}); client.StatusCode(err) != row.want || (row.want == 0 && err != nil) {
				t.Errorf("%+v: %v", row, err)
			}
		}
		c.do(0, http.StatusUnauthorized, http.MethodGet, "/flotilla/v1/undelete?repo=app", nil)
		c.do(0, http.StatusForbidden, http.MethodGet, "/flotilla/v1/undelete?repo=other", nil, "Authorization", ciLogin)
	})
}

func TestUndeleteOnThePages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.pushSignedIndex("v1", "a", "b", "c", "d", "e")
		c.deleteAsRm(admin.DeletionTarget{All: true})
		if page := c.readPage(http.StatusNotFound, "/images/app"); !strings.Contains(page, "a, b, c, d, and 2 more tags") {
			t.Errorf("the repository's page is %s", page)
		}
		action := "/undelete?repo=app&amp;ref=sha256%3a" + s.index.digest.Encoded()
		for path, status := range map[string]int{"/activity": http.StatusOK, "/images/app": http.StatusNotFound} {
			if page := c.readPage(status, path); strings.Count(page, `action="/undelete`) != 1 || !strings.Contains(page, action) {
				t.Errorf("%s must offer the index alone: %s", path, page)
			}
		}
		if page := c.readPage(http.StatusNotFound, "/images/app@"+s.index.digest.String()); !strings.Contains(page, "flotilla undelete app@") {
			t.Errorf("the image's page is %s", page)
		}
		form := strings.ReplaceAll(action, "&amp;", "&")
		c.do(0, http.StatusForbidden, http.MethodPost, form, nil, "Accept", "text/html", "Origin", "https://other.example", "Sec-Fetch-Site", "cross-site")
		c.do(0, http.StatusOK, http.MethodPost, form, nil, "Accept", "text/html", "Origin", c.url(0, ""), "Sec-Fetch-Site", "same-origin")
		c.pullSignedIndex(0, s, "v1")

		c.deleteAsClient("v1")
		c.deleteAsRm(admin.DeletionTarget{Digest: s.index.digest.String()})
		c.push(0, "app", "v1", newImage(100))
		if page := c.readPage(http.StatusOK, "/activity"); strings.Contains(page, "/undelete?repo=app&amp;ref=v1") {
			t.Errorf("the page offers a tag that was pushed again: %s", page)
		}
	})
}
