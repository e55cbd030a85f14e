package imagearchive

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestStoresOfHaulerAndCosign(t *testing.T) {
	f := files{}
	image := f.addImage("image", nil)
	other := f.addImage("other", nil)
	signature := f.addImage("signature", nil)
	attestation := f.addImage("attestation", nil)
	referrer := f.addImage("referrer", &image)
	hauler := func(d oci.Descriptor, name, kind string) oci.Descriptor {
		_, path, _ := strings.Cut(name, "/")
		d = named(d, path, name)
		d.Annotations["kind"] = kind
		return d
	}
	cosign := func(d oci.Descriptor, kind string) oci.Descriptor {
		d.Annotations = map[string]string{"kind": "dev.cosignproject.cosign/" + kind}
		return d
	}
	withSubject := func(d oci.Descriptor, subject string) oci.Descriptor {
		d.Annotations[haulerSubjectAnnotation] = subject
		return d
	}
	const app = "other.example/team/app:v1"
	index := f.addBlob(oci.TypeIndex, indexOf(image, other))
	pinnedImage := "other.example/team/app@" + image.Digest.String()
	pinnedOther := "other.example/team/app@" + other.Digest.String()
	shorten := strings.NewReplacer(
		oci.ReferrersTag(image.Digest), "IMAGE", oci.ReferrersTag(other.Digest), "OTHER", oci.ReferrersTag(index.Digest), "INDEX",
		image.Digest.String(), "IMAGE", other.Digest.String(), "OTHER", referrer.Digest.String(), "REFERRER",
	)
	for _, row := range []struct {
		entries []oci.Descriptor
		naming  Naming
		want    string
	}{
		{
			[]oci.Descriptor{hauler(image, app, "dev.hauler/image"), hauler(other, "index.docker.io/library/nginx:1", "dev.hauler/image")},
			Naming{KeepsHost: true}, "docker.io/library/nginx:1 other.example/team/app:v1",
		},
		{
			[]oci.Descriptor{
				hauler(signature, app, "dev.hauler/sigs"), hauler(attestation, app, "dev.cosignproject.cosign/atts"), hauler(other, app, "dev.hauler/sboms"),
				hauler(referrer, app, "dev.hauler/referrers/"+referrer.Digest.Encoded()), hauler(image, app, "dev.hauler/imageIndex"),
			},
			Naming{Tag: "v2"}, "team/app:IMAGE.att team/app:IMAGE.sbom team/app:IMAGE.sig team/app:v2 team/app@REFERRER",
		},
		{
			[]oci.Descriptor{
				hauler(index, app, "dev.hauler/imageIndex"), hauler(attestation, app, "dev.hauler/atts"),
				withSubject(hauler(signature, app, "dev.hauler/sigs/"+other.Digest.Encoded()), other.Digest.String()),
			},
			Naming{}, "team/app:INDEX.att team/app:OTHER.sig team/app:v1",
		},
		{
			[]oci.Descriptor{
				hauler(image, pinnedImage, "dev.hauler/image"), hauler(signature, pinnedImage, "dev.hauler/sigs"),
				hauler(other, pinnedOther, "dev.hauler/image"), hauler(attestation, pinnedOther, "dev.hauler/atts"),
			},
			Naming{}, "team/app:IMAGE.sig team/app:OTHER.att team/app@IMAGE team/app@OTHER",
		},
		{[]oci.Descriptor{withSubject(hauler(signature, app, "dev.hauler/sigs"), "v1")}, Naming{}, "the subject of the entry"},
		{[]oci.Descriptor{named(referrer, app, ""), named(image, app, "")}, Naming{}, "team/app:v1 team/app@REFERRER"},
		{[]oci.Descriptor{named(referrer, "team/app:sbom", ""), named(image, app, "")}, Naming{}, "team/app:sbom team/app:v1"},
		{
			[]oci.Descriptor{cosign(image, "image"), cosign(signature, "sigs"), cosign(attestation, "atts"), referrer},
			Naming{Repo: "app", Tag: "v1"}, "app:IMAGE.att app:IMAGE.sig app:v1 app@REFERRER",
		},
		{[]oci.Descriptor{cosign(image, "image"), cosign(signature, "sigs")}, Naming{}, "give one with --repo"},
		{[]oci.Descriptor{hauler(signature, app, "dev.hauler/sigs")}, Naming{}, "is a signature or another attachment"},
	} {
		f["index.json"] = indexOf(row.entries...)
		contents, _, err := push(bytes.NewReader(f.toTar()), row.naming)
		if err != nil {
			if !strings.Contains(err.Error(), row.want) {
				t.Errorf("got %v, want %s", err, row.want)
			}
			continue
		}
		var names []string
		for _, image := range contents.Images {
			names = append(names, shorten.Replace(image.Name()))
		}
		slices.Sort(names)
		if got := strings.Join(names, " "); got != row.want {
			t.Errorf("got %s, want %s", got, row.want)
		}
	}
}

func TestHaulForContainerdImportsWhole(t *testing.T) {
	f := files{}
	image := named(f.addImage("image", nil), "app:v1", "")
	chart := named(f.addImage("chart", nil), "hauler/chart:1.0.0", "")
	f["index.json"] = indexOf(image)
	f[haulerIndexFile] = indexOf(image, chart)
	_, registry, err := push(bytes.NewReader(f.toTar()), Naming{})
	slices.Sort(registry.tags)
	if want := []string{"app:v1", "hauler/chart:1.0.0"}; err != nil || !slices.Equal(registry.tags, want) {
		t.Errorf("got %v and %v, want %v", registry.tags, err, want)
	}
}

func TestSignaturesThatCosignSaveDoesNotList(t *testing.T) {
	f := files{}
	image := f.addImage("image", nil)
	signature := f.addImage("signature", &image)
	absent := files{}.addImage("absent", nil)
	f.addImage("signature of another image", &absent)
	for kind, want := range map[string][]string{
		"dev.cosignproject.cosign/image": {"app:v1", "app@" + signature.Digest.String()},
		"":                               {"app:v1"},
	} {
		image.Annotations = map[string]string{"kind": kind}
		f["index.json"] = indexOf(image)
		contents, _, err := push(bytes.NewReader(f.toTar()), Naming{Repo: "app", Tag: "v1"})
		if err != nil {
			t.Fatal(err)
		}
		var names []string
		for _, imported := range contents.Images {
			names = append(names, imported.Name())
		}
		slices.Sort(names)
		if !slices.Equal(names, want) {
			t.Errorf("kind %q: got %v, want %v", kind, names, want)
		}
	}
}

func TestStoreOfCosignMustBeListable(t *testing.T) {
	f := files{}
	image := f.addImage("image", nil)
	image.Annotations = map[string]string{"kind": "dev.cosignproject.cosign/image"}
	f["index.json"] = indexOf(image)
	archive, err := bundle.OpenTar(bytes.NewReader(f.toTar()))
	if err != nil {
		t.Fatal(err)
	}
	wrapped := struct{ bundle.Archive }{archive}
	if _, err := Read(t.Context(), wrapped, Naming{Repo: "app", Tag: "v1"}); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("got %v for an archive that hides its signatures", err)
	}
}
