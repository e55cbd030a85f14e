package offer

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

// centre plays scripts on a real Raft log. Each script has a folder of its own, and one pin.
type centre struct {
	*testing.T
	catalog *metadata.Catalog
	elapsed atomic.Int64 // added to the clock, as a time.Duration
	scripts int

	pin    admin.SitePin
	images map[string]digest.Digest // by names such as a1, which is an image of the repository a
	blocks block.Set
}

func runAtCentre(t *testing.T, test func(*centre)) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := &centre{T: t}
		c.catalog = catalogtest.Found(t, func(m *catalogtest.Mesh) { m.Config.Now = c.now })
		test(c)
	})
}

func (c *centre) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *centre) now() time.Time { return time.Now().Add(time.Duration(c.elapsed.Load())) }

func (c *centre) getRepo(word string) string { return fmt.Sprintf("case%d/%.1s", c.scripts, word) }

func (c *centre) updateSettings(stage func(*settings.Plan) error) {
	result, err := settings.Update(c.Context(), api.Settings(c.catalog), "", stage)
	if err != nil || len(result.Warnings) > 0 {
		c.Fatal(err, result.Warnings)
	}
}

func (c *centre) storePin() {
	c.updateSettings(func(p *settings.Plan) error {
		return cmp.Or(StageVersions(p, c.pin, c.now()), NewPinTable(nil).Put(p, RowID(c.pin), c.pin))
	})
}

// begin starts a script in a new folder. A pin without a list selects all repositories there.
func (c *centre) begin(pin admin.SitePin) {
	c.updateSettings(func(p *settings.Plan) error { return Delete(p, c.pin) })
	c.scripts++
	c.images = map[string]digest.Digest{}
	c.blocks = block.Set{}
	c.pin = pin
	c.pin.Site = "*"
	if pin.List == "" {
		c.pin.Repo = c.getRepo("*")
		c.storePin()
	}
}

// play runs these words, a second apart:
//
//	a:1       pushes the image a1 with the tag 1        !a1   blocks an image
//	a:s@1     pushes it with the tag s; a@1 with none   -a:1  deletes a tag
//	a:s@1<b2  the block of b2 moves the tag to a1       -a@1  deletes an image
//	[a:1,b@2] replaces the pin's list                   9h    waits
func (c *centre) play(script string) {
	for word := range strings.FieldsSeq(script) {
		pause, _ := time.ParseDuration(word)
		c.elapsed.Add(int64(pause + time.Second))
		switch target, cause, isRecall := strings.Cut(word, "<"); {
		case pause > 0:
		case word[0] == '[':
			c.applyList(strings.Split(strings.Trim(word, "[]"), ","))
		case word[0] == '!':
			c.blocks = c.blocks.With(c.newBlock(word[1:]))
		case word[0] == '-':
			c.remove(c.parseName(word[1:]))
		case isRecall:
			name := c.parseName(target)
			c.must(c.catalog.SetTags(c.Context(), []metadata.TagTarget{{Repo: name.Repo, Tag: name.Tag, Digest: name.Digest, Recalled: c.images[cause]}}))
		default:
			c.push(word)
		}
	}
}

// nameImage returns a1 for a:1, a@1 and a:s@1.
func nameImage(word string) string { return word[:1] + word[strings.LastIndexAny(word, ":@")+1:] }

func (c *centre) parseName(word string) admin.ImageName {
	name := admin.ImageName{Repo: c.getRepo(word)}
	tagged, _, hasDigest := strings.Cut(word, "@")
	_, name.Tag, _ = strings.Cut(tagged, ":")
	if hasDigest {
		name.Digest = c.images[nameImage(word)]
	}
	return name
}

// push stores an index of children.
func (c *centre) push(word string, children ...string) {
	name := c.parseName(word)
	const text = `{"schemaVersion":2,"mediaType":%q,"manifests":[%s],"annotations":{"name":%q}}`
	body := fmt.Appendf(nil, text, oci.TypeIndex, strings.Join(children, ","), name.Repo+nameImage(word))
	m, err := oci.ParseManifest(oci.TypeIndex, digest.FromBytes(body), body)
	c.must(err)
	c.must(c.catalog.PutManifest(c.Context(), metadata.Put{Repo: name.Repo, Tags: strings.Fields(name.Tag), Manifest: m, Body: body}))
	c.images[nameImage(word)] = m.Digest
}

func (c *centre) remove(name admin.ImageName) {
	var err error
	if name.Digest == "" {
		_, err = c.catalog.DeleteTag(c.Context(), name.Repo, name.Tag)
	} else {
		_, err = c.catalog.DeleteManifest(c.Context(), name.Repo, name.Digest)
	}
	c.must(err)
}

func (c *centre) applyList(words []string) {
	var lines []string
	for _, word := range words {
		lines = append(lines, c.parseName(word).String()+"\n")
	}
	c.pin.Names = admin.NameList(strings.Join(sortedSet(lines), ""))
	c.storePin()
}

func (c *centre) newBlock(image string) admin.Block {
	return admin.Block{Block: sitelist.Block{Digest: c.images[image], Added: c.now()}, Repository: c.getRepo(image)}
}

// abbreviate turns full names back into the words of a script, and sorts them.
func (c *centre) abbreviate(names ...string) string {
	pairs := []string{c.getRepo(""), ""}
	for image, d := range c.images {
		pairs = append(pairs, ":"+sitelist.DigestTag(d), "@"+image[1:], "@"+d.String(), "@"+image[1:])
	}
	return strings.Join(sortedSet(strings.Fields(strings.NewReplacer(pairs...).Replace(strings.Join(names, " ")))), " ")
}

// readOffer returns the pin's entries, with + before a fallback, and with their marks. The repository w is withheld.
func (c *centre) readOffer() string {
	var names []string
	c.must(c.catalog.ViewTags(func(view *metadata.TagView) error {
		pins, pinErr := Load(ViewSettings{view}, nil)
		blocked, blockErr := c.blocks.FindImages(view)
		results, err := Evaluate(c.Context(), view, blocked, c.getRepo("w"), pins)
		c.must(cmp.Or(pinErr, blockErr, err))
		for _, repo := range results[0].Repos {
			for _, image := range slices.Concat(repo.Images, repo.Fallback) {
				name := image.Name().String()
				if image.IsBlocked() {
					name += "/" + image.Referrers
				} else if image.FallbackTime != 0 {
					name = "+" + name
				}
				names = append(names, name)
			}
		}
		return results[0].Err
	}))
	return c.abbreviate(names...)
}

// listKept returns the images that retention must leave, if it keeps depth releases. Those that are only kept for a recall have a ~.
func (c *centre) listKept(protection deletion.Protection, depth int) string {
	var names []string
	c.must(c.catalog.ViewTags(func(view *metadata.TagView) error {
		for image, d := range c.images {
			keeper, err := protection.WithKeptReleases(depth).NewKeeper(view, c.getRepo(image))
			c.must(err)
			reasons, err := keeper.FindReasons(d, deletion.Criteria{})
			c.must(err)
			switch cmp.Or(reasons...).Reason {
			case deletion.Pinned:
				names = append(names, image)
			case deletion.EarlierVersion, deletion.Previous, deletion.OlderRelease:
				names = append(names, "~"+image)
			}
		}
		return nil
	}))
	return c.abbreviate(names...)
}

func (c *centre) loadProtection() deletion.Protection {
	protection, err := Protect(deletion.Protection{Blocks: c.blocks}, api.Settings(c.catalog))
	c.must(err)
	return protection
}

// getRawDigest returns the image of a word as it stands in a key. The layout of the keys is in package state.
func (c *centre) getRawDigest(word string) string {
	hash, err := hex.DecodeString(c.images[nameImage(word)].Encoded())
	c.must(err)
	return "\x01" + string(hash)
}

func (c *centre) getTagKey(word string) string {
	return "\x10" + c.getRepo(word) + "\x00g" + c.getRawDigest(word) + c.parseName(word).Tag
}

func (c *centre) getManifestKey(word string) string {
	return "\x10" + c.getRepo(word) + "\x00m" + c.getRawDigest(word)
}

func (c *centre) getMovesKey(word string) string {
	return "\x0c\x00s" + c.getRepo(word) + "\x00" + c.parseName(word).Tag
}

func (c *centre) getDeletedTagKey(word string) string {
	return "\x0d" + c.getRepo(word) + "\x00t" + c.parseName(word).Tag
}
