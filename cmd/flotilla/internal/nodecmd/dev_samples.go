package nodecmd

import (
	"context"
	"fmt"
	"net/http"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/samples"
)

// pushSamples stores the sample images that the mesh lacks, and returns the names of all samples.
func pushSamples(ctx context.Context, mesh *client.Client) ([]string, error) {
	names, err := samples.Push(ctx, sampleRegistry{Pusher: mesh.Pusher(), mesh: mesh})
	if err != nil {
		return nil, fmt.Errorf("%w; to start without that image, leave out --samples", err)
	}
	return names, nil
}

// sampleRegistry implements samples.Registry.
type sampleRegistry struct {
	*client.Pusher
	mesh *client.Client
}

// HasTag reads the image's outline, which is also available if the mesh refuses pulls of the image.
func (r sampleRegistry) HasTag(ctx context.Context, repo, tag string) (bool, error) {
	_, err := r.mesh.Outline(ctx, repo, tag)
	if client.StatusCode(err) == http.StatusNotFound {
		return false, nil
	}
	return err == nil, err
}
