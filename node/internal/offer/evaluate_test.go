package offer

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// offerCase is a script with the results of centre.readOffer, and of centre.listKept for one release.
type offerCase struct{ script, offered, kept string }

func checkOffers(t *testing.T, pin admin.SitePin, cases map[string]offerCase) {
	runAtCentre(t, func(c *centre) {
		for name, want := range cases {
			c.begin(pin)
			c.play(want.script)
			if offered, kept := c.readOffer(), c.listKept(c.loadProtection(), 1); offered != want.offered || kept != want.kept {
				c.Errorf("%s: offered %q, kept %q; want %q, %q", name, offered, kept, want.offered, want.kept)
			}
		}
	})
}

const threeLists = "a:1 b:1 [a:1,b:1] a:2 b:2 [a:2,b:2] a:3 b:3 [a:3,b:3] "

func TestAListReturnsForEachRepositoryAlone(t *testing.T) {
	checkOffers(t, admin.SitePin{List: "pods"}, map[string]offerCase{
		"one block":               {threeLists + "!a3", "+a:2 a:3/replaced b:3", "a2 a3 b3 ~a1 ~b2"},
		"blocks in both":          {threeLists + "!a3 !b3 !b2", "+a:2 +b:1 a:3/replaced b:3/replaced", "a2 a3 b1 b3 ~a1"},
		"applied again":           {"a:1 [a:1] a:2 [a:2] [a:2] [a:2]", "a:2", "a2 ~a1"},
		"taken back":              {"a:1 [a:1] a:2 [a:2] a:3 [a:3] [a:2] !a2", "+a:1 a:2/replaced", "a1 a2 ~a3"},
		"taken back long ago":     {"a:1 [a:1] a:2 [a:2] [a:1] a:3 [a:3] a:4 [a:4] !a4", "+a:3 a:4/replaced", "a3 a4 ~a1"},
		"a repository has left":   {"a:1 b:1 [a:1,b:1] [a:1]", "a:1", "a1"},
		"a tag with its digest":   {"a:s@1 a:s2 [a:s@1]", "a:s a@1", "a1"},
		"a tag that has moved on": {"a:s@1 [a:s@1] a:s@2", "a@1", "a1 a2"},
		"a bad digest is deleted": {"a@1 [a@1] a@2 [a@2] !a2 -a@2", "+a@1", "~a1"},
		"a good one is deleted":   {"a@0 a@1 [a@1] a@2 [a@2] !a0 -a@2", "", "~a1"},
		"a bad tag is deleted":    {"a:1 [a:1] a:2 [a:2] !a2 -a:2", "+a:1", "a1"},
		"a tag is not pushed yet": {"a:0 [a:0] a:1 [a:1] [a:2] b:1 !a0 !b1", "", "~a1"},
		"a recalled moving tag":   {"a:s@1 b:1 [a:s,b:1] 9h a:s@2 b:2 [a:s,b:2] !a2 a:s@1<a2", "a:s b:2", "a1 b2 ~b1"},
	})
}

func TestAListReturnsAsAWholeWithItsMovingTags(t *testing.T) {
	const moving = "a:s@1 b:1 [a:s,b:1] 9h a:s@2 b:2 [a:s,b:2] 9h "
	checkOffers(t, admin.SitePin{List: "pods", Together: true}, map[string]offerCase{
		"one block":               {threeLists + "!a3", "+a:2 +b:2 a:3/replaced b:3", "a2 a3 b2 b3 ~a1 ~b1"},
		"a version is not whole":  {threeLists + "-b@2 !a3", "+a:1 +b:1 a:3/replaced b:3", "a1 a3 b1 b3"},
		"a misspelt line":         {"a:1 [a:1,b:x] a:2 [a:2,b:x] !a2", "+a:1 a:2/replaced", "a1 a2"},
		"a replaced repository":   {"a:1 [a:1] b:1 [b:1] !b1", "+a:1 b:1/replaced", "a1 b1"},
		"the tag is recalled":     {moving + "!a2 a:s@1<a2", "+b:1 a:s b:2", "a1 b1 b2"},
		"over two versions":       {moving + "b:3 [a:s,b:3] !a2 a:s@1<a2", "+b:1 a:s b:3", "a1 b1 b3 ~b2"},
		"its block was lifted":    {moving + "a:s@1<a2 c:1 !c1", "a:s b:2", "a1 b2 ~b1"},
		"a list after a recall":   {moving + "!a2 a:s@1<a2 b:3 [a:s,b:3]", "a:s b:3", "a1 b3 ~b2"},
		"the tag moved alone":     {moving + "a:s@3 !a3 a:s@2<a3", "a:s b:2", "a2 b2 ~a1 ~b1"},
		"the tag moves often":     {moving + "a:s@3 a:s@4", "a:s b:2", "a4 b2 ~a1 ~a3 ~b1"},
		"its old image is bad":    {moving + "!a1", "a:s b:2", "a2 b2 ~b1"},
		"a repository has left":   {"a:1 b:1 [a:1,b:1] [a:1]", "a:1", "a1 ~b1"},
		"the tag is pushed late":  {"b:1 [a:s,b:1] 9h a:s@1 a:s@2 b:2 [a:s,b:2]", "a:s b:2", "a2 b2 ~a1 ~b1"},
		"a new line is recalled":  {"a:s@1 b:1 [b:1] 9h a:s@2 b:2 [a:s,b:2] !a2 a:s@1<a2", "a:s b:2", "a1 b2 ~b1"},
		"a new line moves often":  {"a:s@1 b:1 [b:1] 9h a:s@2 b:2 [a:s,b:2] a:s@3", "a:s b:2", "a3 b2 ~a2 ~b1"},
		"an old line is recalled": {"a:s@1 [a:s] 9h a:s@2 n:1 [n:1] !n1 a:s@1<n1", "+a:s n:1/retired", "a1 n1"},
	})
}

func TestNewestCountsOnlyGoodTags(t *testing.T) {
	checkOffers(t, admin.SitePin{Newest: 1}, map[string]offerCase{
		"the last push":         {"a:3 a:2 a:1", "a:1", "a1 ~a2"},
		"the highest version":   {"a:1.9 a:1.10 a:1.2 a:1.3", "a:1.10 a:1.3", "a1.10 a1.3 ~a1.2"},
		"the one before":        {"a:2.0 a:1.0", "a:1.0 a:2.0", "a1.0 a2.0"},
		"a rebuilt version":     {"a:1.0-x a:1.0-y", "a:1.0-y", "a1.0-y ~a1.0-x"},
		"no version is newest":  {"a:1.0 a:main", "a:1.0 a:main", "a1.0 amain"},
		"a candidate":           {"a:1.9 a:2.0-rc1", "a:1.9 a:2.0-rc1", "a1.9 a2.0-rc1"},
		"a block":               {"a:0 a:1 a:2 b:2 a:3 b:3 !a3", "+a:2 a:3/replaced b:3", "a2 a3 b3 ~a1 ~b2"},
		"an earlier block":      {"a:1 a:2 a:3 !a2", "a:3", "a3 ~a1"},
		"nothing else":          {"a:1 !a1", "a:1/blocked", "a1"},
		"a withheld repository": {"a:1 w:1", "a:1", "a1 w1"},
	})
}

func TestNewestReturnsToAWholeRelease(t *testing.T) {
	const three = "a:1 b:5 9h a:2 b:6 9h a:3 b:7 "
	checkOffers(t, admin.SitePin{Newest: 1, Together: true}, map[string]offerCase{
		"a block":                   {three + "!a3", "+a:2 +b:6 a:3/replaced b:7", "a2 a3 b6 b7 ~a1 ~b5"},
		"the bad tag is deleted":    {three + "!a3 -a@3", "+b:5 +b:6 a:2 b:7", "a2 b5 b6 b7 ~a1"},
		"a good tag is deleted":     {three + "-a@3", "a:2 b:7", "a2 b7 ~a1 ~b5 ~b6"},
		"a release is not whole":    {three + "-a@2 !a3", "+a:1 +b:5 a:3/replaced b:7", "a1 a3 b5 b7 ~b6"},
		"a second tag is deleted":   {"a:1 b:5 9h a:2 a:x@2 b:6 9h a:3 b:7 -a:x !a3", "+a:2 +b:6 a:3/replaced b:7", "a2 a3 b6 b7 ~a1 ~b5"},
		"the same version":          {"a:1 b:1 9h b:2 9h a:2 !a2", "+a:1 +b:1 a:2/replaced b:2", "a1 a2 b1 b2"},
		"a removed repository":      {"c:1 " + three + "-c@1 !a3", "+a:2 +b:6 a:3/replaced b:7", "a2 a3 b6 b7 ~a1 ~b5"},
		"a block without a tag":     {"b:4 a:1 b:5 b:6 a@2 !a2", "+b:4 +b:5 a:1 b:6", "a1 b4 b5 b6"},
		"a release after that":      {"a@2 !a2 b:4 a:1 b:5 b:6", "a:1 b:6", "a1 b6 ~b4 ~b5"},
		"its neighbour is bad":      {"b:4 9h b:5 9h a:1 9h b:6 b:7 a@2 !a2 !b5", "+b:4 +b:6 a:1 b:7", "a1 b4 b6 b7"},
		"it follows a deleted tag":  {"b:4 a:1 b:5 b:6 a:3 b:7 -a@3 a@2 !a2", "+b:4 +b:5 a:1 b:7", "a1 b4 b5 b7 ~b6"},
		"it follows a blocked tag":  {"b:4 a:1 b:5 b:6 a:3 b:7 !a3 a@2 !a2", "+a:1 +b:4 +b:5 +b:6 a:3/replaced b:7", "a1 a3 b4 b5 b6 b7"},
		"a bad only tag is deleted": {"c@0 a:1 9h a:2 c:1 !c1 -c@1", "+a:1 a:2", "a1 a2"},
	})
}

func TestOnlyATagThatItsGroupHasLeftIsRetired(t *testing.T) {
	const added = "a:s@1 9h a:s@2 n:s@1 "
	checkOffers(t, admin.SitePin{Tag: "s", Together: true}, map[string]offerCase{
		"before the rollback":    {added + "a:x !n1", "a:s n:s/blocked", "a2 n1 ~a1"},
		"after it":               {added + "!n1 a:s@1<n1", "a:s n:s/retired", "a1 n1"},
		"after the next release": {added + "!n1 a:s@1<n1 a:s@3", "a:s n:s/retired", "a3 n1 ~a1"},
		"by another recall":      {added + "!a2 a:s@1<a2 !n1", "a:s n:s/retired", "a1 n1"},
		"by a shorter recall":    {added + "a:s@3 !a3 a:s@2<a3 !n1", "a:s n:s/blocked", "a2 n1 ~a1"},
		"it has returned itself": {"n:s@0 " + added + "a:s@1<n1 n:s@0<n1 n:s@1 !n1", "a:s n:s/blocked", "a1 n1 ~n0"},
	})
}

func TestABlockTakesTheMovingTagsOfItsVersionBack(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods", Together: true})
		c.play("a:s@1 b:0 b:1 b:2 c:s@1 d:s@1 e:s@1 x:1 [a:s,b:0,d:s@1]")
		for _, row := range []struct{ script, cause, want string }{ // the scripts add up
			{"", "b0", ""},
			{"9h [a:s,b:1,c:s,d:s@1,e:s] 9h [a:s,b:2,c:s,d:s@1]", "b1", ""},
			{"", "b2", "1h0m0s a:s c:s"},
			{"!b2", "x1", ""},
			{"", "b0", ""},
			{"", "b1", "10h0m0s a:s"},
		} {
			c.play(row.script)
			pins, err := LoadForRecalls(api.Settings(c.catalog), c.blocks)
			c.must(err)
			c.must(c.catalog.ViewTags(func(view *metadata.TagView) error {
				to, err := pins[0].FindListReturn(view, c.images[row.cause])
				var words []string
				for _, tag := range to.Tags {
					words = append(words, c.now().Sub(to.End).Round(time.Hour).String(), tag.String())
				}
				if got := c.abbreviate(words...); got != row.want {
					c.Errorf("%+v: got %q", row, got)
				}
				return err
			}))
		}
	})
}

func TestMovingTagsFollowOnlyAListThatTheBlockTakesBack(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		const lists = "b:s@1 [a@0,b:s] 9h [a@1,b:s] 9h [a@2,b:s] "
		for name, row := range map[string]struct {
			platforms, script, cause string
			follows                  bool
		}{
			"a good version":                 {script: lists, cause: "a2", follows: true},
			"only one without the platform":  {platforms: "linux/arm64", script: lists + "!a0", cause: "a2", follows: true},
			"no good version":                {script: lists + "!a0 !a1", cause: "a2"},
			"a version that is already gone": {script: lists + "!a2 -a@1", cause: "a1"},
		} {
			c.begin(admin.SitePin{List: "pods", Together: true, Platforms: strings.Fields(row.platforms)})
			c.pushIndex("a@0", "ax0", "arm64")
			c.pushIndex("a@1", "ax1", "amd64")
			c.pushIndex("a@2", "ax2", "arm64")
			c.play(row.script)
			pins, err := LoadForRecalls(api.Settings(c.catalog), c.blocks)
			c.must(err)

			c.must(c.catalog.ViewTags(func(view *metadata.TagView) error {
				to, err := pins[0].FindListReturn(view, c.images[row.cause])
				if follows := len(to.Tags) > 0; follows != row.follows {
					c.Errorf("%s: the block of %s takes %v back; want the moving tag to follow: %t", name, row.cause, to.Tags, row.follows)
				}
				return err
			}))
		}
	})
}

// A Protection lasts until the settings change, so its caches must notice each new tag.
func TestProtectionFollowsTheTagsAndTheDepth(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		expect := func(protection deletion.Protection, depth int, want string) {
			c.Helper()
			if got := c.listKept(protection, depth); got != want {
				c.Errorf("kept %q, want %q", got, want)
			}
		}
		c.begin(admin.SitePin{List: "pods", Together: true})
		c.play(threeLists)
		protection := c.loadProtection()
		expect(protection, 2, "a3 b3 ~a1 ~a2 ~b1 ~b2")
		expect(protection, 1, "a3 b3 ~a2 ~b2")
		c.play("-b@2")
		expect(protection, 1, "a3 b3 ~a1 ~b1")
		expect(protection, admin.MaxKeepReleases, "a3 b3 ~a1 ~a2 ~b1")

		c.begin(admin.SitePin{Newest: 1, Together: true})
		c.play("a:1 b:1")
		protection = c.loadProtection()
		expect(protection, 1, "a1 b1")
		c.play("9h b:2 9h a:2 9h b:3 9h b:4 9h b:5")
		expect(protection, 1, "a2 b5 ~a1 ~b2 ~b4")
	})
}

// pushIndex tags an index whose only image is child, for one architecture.
func (c *centre) pushIndex(word, child, architecture string) {
	const text = `{"mediaType":%q,"digest":%q,"size":1,"platform":{"os":"linux","architecture":%q}}`
	body := fmt.Appendf(nil, `{"schemaVersion":2,"config":{"mediaType":"application/x-test","digest":%q,"size":1},"layers":[]}`, digest.FromString(child))
	m, err := oci.ParseManifest(oci.TypeImage, digest.FromBytes(body), body)
	c.must(err)
	m.Blobs = nil
	c.must(c.catalog.PutManifest(c.Context(), metadata.Put{Repo: c.getRepo(word), Manifest: m, Body: body}))
	c.images[child] = m.Digest
	c.push(word, fmt.Sprintf(text, oci.TypeImage, m.Digest, architecture))
}

func TestOnlyThePinsPlatformsDecideWhatReturns(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods", Platforms: []string{"linux/arm64"}})
		for i, architecture := range []string{"arm64", "amd64", "amd64", "arm64"} {
			c.pushIndex(fmt.Sprint("a:", i), fmt.Sprint("ax", i), architecture)
			c.play(fmt.Sprintf("[a:%d]", i))
		}
		for _, step := range []struct{ block, want string }{{"!ax3", "+a:0"}, {"!ax0", "+a:2"}, {"!ax2", "+a:2"}} {
			c.play(step.block)
			if got := c.readOffer(); got != step.want+" a:3/replaced" {
				c.Errorf("%+v: got %q", step, got)
			}
		}
	})
}

func TestARecallKnowsWhichImagesAListHasOffered(t *testing.T) {
	runAtCentre(t, func(c *centre) {
		c.begin(admin.SitePin{List: "pods"})
		c.play("a@1 a@2 a@3 [a:s@1,a:old] [a:s@2,a:t]")
		pins, err := LoadForRecalls(api.Settings(c.catalog), c.blocks)
		c.must(err)
		for word, want := range map[string]bool{"a:s@1": true, "a:s@3": false, "a:t@3": true, "a:old@1": false} {
			name := c.parseName(word)
			tag := recall.Tag{Repo: name.Repo, Name: name.Tag}
			if got := len(recall.ListSites(pins, tag)) > 0 && pins[0].OffersImage(tag, name.Digest); got != want {
				c.Errorf("%s: %t", word, got)
			}
		}
	})
}
