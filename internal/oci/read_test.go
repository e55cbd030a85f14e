package oci

import (
	"reflect"
	"testing"

	"github.com/opencontainers/go-digest"
)

func TestTakenReadIsNotInherited(t *testing.T) {
	layer := digest.FromString("layer")
	ctx := WithRead(t.Context(), layer, Read{Repository: "app", Partial: &PartialRead{Size: 7}, WantsPendingNotice: true})
	ctx = WithPartialRead(WithPatientRead(ctx), digest.FromString("base"), PartialRead{Size: 9})
	rest, got := TakeRead(ctx, layer)
	if want := (Read{Repository: "app", Partial: &PartialRead{Size: 7}, WantsPendingNotice: true, IsPatient: true}); !reflect.DeepEqual(got, want) {
		t.Errorf("the read is %+v, want %+v", got, want)
	}
	if _, inherited := TakeRead(rest, layer); !reflect.DeepEqual(inherited, Read{}) {
		t.Errorf("later work inherits %+v", inherited)
	}
	if _, other := TakeRead(ctx, digest.FromString("config")); other.Partial != nil {
		t.Error("the ranges apply to another blob")
	}
}
