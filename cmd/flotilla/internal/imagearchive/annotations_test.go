package imagearchive

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/oci"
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
	const app = "other.example/team/app:v1"
	shorten := strings.NewReplacer(oci.ReferrersTag(image.Digest), "IMAGE", referrer.Digest.String(), "REFERRER")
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
