package node

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The tag is the same in all releases: docker-archive/classicswarm#2960, microsoft/mssql-rs#180.
func TestAListOfTagsWithDigestsReturnsToItsEarlierVersion(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		release := func(isListed bool) (till, pay image) {
			till = h.publishVersions("pos/till", "stable")["stable"]
			pay = h.publishVersions("pos/pay", "stable")["stable"]
			if isListed {
				const document = `sitePins: [{site: "*", list: pods, together: true, names: "pos/till:stable@%s\npos/pay:stable@%s"}]`
				h.applyDocument(fmt.Sprintf(document, till.digest, pay.digest))
			}
			return till, pay
		}
		till, pay := release(true)
		release(false)
		bad, _ := release(true)
		ship := h.addShip()
		h.carryBundleTo(ship)

		change, err := h.webhookClient(0).AddBlock(t.Context(), admin.NewBlock{Repository: "pos/till", Digest: bad.digest, Reason: "bad"})
		if err != nil || len(change.Tags) != 1 || change.Tags[0].Sites != "*" || len(change.Together) != 1 || len(change.Fallbacks) != 1 {
			t.Fatalf("%+v, %v", change, err)
		}
		move := admin.Rollback{Repository: "pos/till", Tag: "stable", From: bad.digest, To: change.Tags[0].LastComplete}
		if err := h.webhookClient(0).RollBack(t.Context(), move); err != nil {
			t.Fatal(err)
		}
		h.carryBundleTo(ship)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", till)
		for repo, want := range map[string]image{"pos/till": till, "pos/pay": pay} {
			h.expectLocalPull(shop, repo, "stable", want)
			ship.pull(0, repo, "stable", want)
		}
	})
}

func TestASyncOfTheNewestPassesBlockedVersions(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newHeadOffice(t)
		upstream := c.outside(0, registrytest.Plain)
		repo := upstream.Host + "/db"
		images := map[string]digest.Digest{}
		for i, tag := range []string{"1.0", "2.0", "3.0", "4.0"} {
			images[tag] = upstream.Image("db", "amd64", []int{100 + i}, tag).Digest
		}
		blockImage := func(d digest.Digest) {
			c.administer(http.MethodPost, "blocks", fmt.Sprintf(`{"repository":%q,"digest":%q,"reason":"bad"}`, repo, d))
		}
		c.sync(0, admin.Sync{Repo: repo, Newest: 1})
		c.synced(0, repo)
		blockImage(images["4.0"])
		blockImage(images["3.0"])
		c.sync(0, admin.Sync{Repo: repo, Newest: 1, Prune: true})
		status := c.synced(0, repo)
		tags, err := c.nodes[0].catalog.Tags(t.Context(), repo, metadata.Page{N: 10})
		if status.State != admin.SyncCurrent || fmt.Sprint(tags.Items) != "[2.0 4.0]" {
			t.Fatalf("the mesh has %v (%v) after %+v", tags.Items, err, status)
		}

		t.Log("a blocked signature does not pass for a blocked version")
		blockImage(upstream.Image("db", "amd64", []int{50}, oci.ReferrersTag(images["2.0"])+".sig").Digest)
		c.sync(0, admin.Sync{Repo: repo, Newest: 1})
		if status := c.synced(0, repo); status.Failed != 1 {
			t.Errorf("%+v", status)
		}
	})
}

func TestMirroredLayersOfAnEarlierListStayLinkedWhileItIsKept(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		upstream := h.outside(0, registrytest.Plain)
		repo := upstream.Host + "/db"
		h.applyDocument(`settings: {keepReleases: 1}`)
		var images []oci.Descriptor
		for i, tag := range []string{"v1", "v2", "v3"} {
			images = append(images, upstream.Image("db", "amd64", []int{100 + i}, tag))
			h.applyDocument(fmt.Sprintf(`sitePins: [{site: "*", list: pods, names: "%s:%s"}]`, repo, tag))
			h.await("the listed image", h.linksAre(true, repo, images[i]))
		}
		h.await("the release of the oldest", h.linksAre(false, repo, images[0]))
		h.await("the version for a recall", h.linksAre(true, repo, images[1]))
		h.applyDocument(`sitePins: []`)
		h.await("the release of all", h.linksAre(false, repo, images...))
	})
}

func TestAListWithVersionsAndMovingTagsReturnsWhole(t *testing.T) {
	t.Parallel()
	// L1 applies the list with till:1, and D1 with its digest. p1 and m1 move pay:stable and menu:stable. ! recalls an image, and
	// - lifts its block. R1 applies the list with till:1 again. A second passes after each step, also after a dot.
	const three = "p1 L1 . p2 L2 . p3 L3 "
	rows := []struct{ script, want string }{
		{three + "!L3", "L2 p2"},
		{three + "!p3", "L2 L3 p2"},
		{three + "!p3 !L2", "L1 L3 p1"},
		{three + "!L3 !p2", "L1 p1"},
		{three + "!L3 p4 !L3", "L2 p4"},
		{three + "!L1", "L3 p3"},
		{three + "!p3 -p3", "L3 p2"},
		{three + "!p3 L4", "L4 p2"},
		{three + "p4 !p4", "L3 p3"},
		{"D1 p1 m1 . . . D2 p2 m2 !D2", "D1 m1 p1"},
		{"L1 p1 . L2 p2 !p2", "L1 L2 p1"},
		{"p0 p1 L1 . L2 !L2", "L1 p1"},
		{three + ". p4 R2 !L2", "L1 p1"},
		{three + ". p4 R2 !p4", "L2 L3 p3"},
	}
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		h.addShip()
		for i, row := range rows {
			l := mixedListLab{h, fmt.Sprint("case", i), map[string]admin.NewBlock{}}
			for step := range strings.FieldsSeq(row.script) {
				if err := l.runStep(step); err != nil {
					t.Fatalf("%s in %s: %v", step, row.script, err)
				}
				time.Sleep(time.Second)
			}
			if got := l.listGoodImages(); got != row.want {
				t.Errorf("%s: sites get %s, want %s", row.script, got, row.want)
			}
		}
	})
}

type mixedListLab struct {
	*headOffice
	folder string
	blocks map[string]admin.NewBlock // the request for each image
}

func (l mixedListLab) pushImage(word, repo, tag string) digest.Digest {
	repo = "pos/" + l.folder + "/" + repo
	d := l.publishVersions(repo, tag)[tag].digest
	l.blocks[word] = admin.NewBlock{Repository: repo, Digest: d, Reason: "bad"}
	return d
}

func (l mixedListLab) runStep(step string) error {
	applyList := func(till string) {
		const document = `sitePins: [{site: "*", list: %[1]q, together: true, ` +
			`names: "pos/%[1]s/till%s\npos/%[1]s/pay:stable\npos/%[1]s/menu:stable"}]`
		l.applyDocument(fmt.Sprintf(document, l.folder, till))
	}
	switch step[0] {
	case 'p':
		l.pushImage(step, "pay", "stable")
	case 'm':
		l.pushImage(step, "menu", "stable")
	case 'L':
		l.pushImage(step, "till", step[1:])
		applyList(":" + step[1:])
	case 'R':
		applyList(":" + step[1:])
	case 'D':
		applyList("@" + l.pushImage(step, "till", step[1:]).String())
	case '-':
		_, err := l.webhookClient(0).RemoveBlock(l.t.Context(), l.blocks[step[1:]].Digest)
		return err
	case '!':
		return l.recallImage(l.blocks[step[1:]])
	}
	return nil
}

func (l mixedListLab) recallImage(request admin.NewBlock) error {
	change, err := l.webhookClient(0).AddBlock(l.t.Context(), request)
	moves := change.Together
	for _, tag := range change.Tags {
		if tag.CanRollBack() {
			moves = append(moves, admin.Rollback{Repository: tag.Repository, Tag: tag.Tag, From: tag.Digest, To: tag.LastComplete})
		}
	}
	if len(moves) == 0 {
		return err
	}
	return l.webhookClient(0).RollBack(l.t.Context(), moves[len(moves)-1])
}

func (l mixedListLab) listGoodImages() string {
	list, err := l.nodes[0].fleet.ListForSite(l.t.Context(), "ship")
	if err != nil {
		l.t.Fatal(err)
	}
	var words []string
	for _, word := range slices.Sorted(maps.Keys(l.blocks)) {
		if slices.ContainsFunc(list.Images, func(i sitelist.Image) bool { return i.Digest == l.blocks[word].Digest && !i.IsBlocked() }) {
			words = append(words, word)
		}
	}
	return strings.Join(words, " ")
}

func TestEarlierListsAreNoPartOfTheDocument(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		var documents []string
		for _, tag := range []string{"v1", "v2", "v1"} {
			h.applyDocument(fmt.Sprintf(`sitePins: [{site: "*", list: pods, together: true, names: "pos/till:%s"}]`, tag))
			document, err := h.webhookClient(0).Policy(t.Context(), true)
			if err != nil {
				t.Fatal(err)
			}
			_, afterRevision, _ := strings.Cut(string(document), "\n")
			documents = append(documents, afterRevision)
		}
		if documents[0] != documents[2] || documents[0] == documents[1] {
			t.Errorf("%q", documents)
		}
	})
}

func TestARecallPassesABlockedSuccessorOnAListOfTagsWithDigests(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := mixedListLab{newHeadOffice(t), "a", map[string]admin.NewBlock{}}
		for _, n := range []string{"1", "2", "3"} {
			const document = `sitePins: [{site: "*", list: pods, together: true, names: "pos/a/till:stable@%s\npos/a/pay:stable@%s"}]`
			l.applyDocument(fmt.Sprintf(document, l.pushImage("t"+n, "till", "stable"), l.pushImage("p"+n, "pay", "stable")))
		}
		_, err := l.webhookClient(0).AddBlock(t.Context(), l.blocks["t3"])
		if err := errors.Join(err, l.recallImage(l.blocks["p2"])); err != nil {
			t.Fatal(err)
		}
		for _, want := range []admin.NewBlock{l.blocks["t1"], l.blocks["p1"]} {
			if tag, err := l.nodes[0].catalog.TagHere(want.Repository, "stable"); tag.Digest != want.Digest {
				t.Errorf("%s has not returned to the first release (%v)", want.Repository, err)
			}
		}
	})
}
