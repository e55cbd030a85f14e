package inspect

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	maxCachedConfigs = 64  // each has at most about 300 KiB of text, and typically 5 KiB
	maxBuildSteps    = 300 // layers, and entries of a config's history
)

// imageConfig is a decoded and shortened config. Descriptions share it, so it must not be changed.
type imageConfig struct {
	admin.ImageConfig
	created     time.Time
	history     []buildStep
	isTruncated bool
}

type buildStep struct {
	CreatedBy  string `json:"created_by"`
	Comment    string `json:"comment"`
	EmptyLayer bool   `json:"empty_layer"`
}

// readConfig returns the config of an image. It checks that the repository has the blob before it uses the
// cache, because all repositories share the cache.
func (r *reader) readConfig(ctx context.Context, blob descriptor) (config *imageConfig, err error) {
	d := blob.Digest
	size, ok := r.store.BlobSize(ctx, r.repo, d, blob.size())
	if !ok {
		r.options.ObserveRead(readOutcomeLabel(errAbsent))
		return nil, errAbsent
	}
	if config, ok = r.configs.Get(d); ok {
		return config, nil
	}
	err = r.readBlob(ctx, d, size, func(content []byte) (err error) {
		config, err = decodeConfig(content)
		return err
	})
	if err != nil {
		return nil, err
	}
	r.platforms.Add(d, config.Platform)
	r.configs.Add(d, config)
	return config, nil
}

// decodeConfig leaves fields of the wrong type empty, because builders differ in such details.
func decodeConfig(content []byte) (*imageConfig, error) {
	var doc struct {
		v1.Platform
		Created string         `json:"created"`
		Config  v1.ImageConfig `json:"config"`
		History []buildStep    `json:"history"`
	}
	if err := json.Unmarshal(content, &doc); err != nil && !errors.As(err, new(*json.UnmarshalTypeError)) {
		return nil, err
	}
	var l textLimiter
	c := &imageConfig{created: parseTime(doc.Created), ImageConfig: admin.ImageConfig{
		Platform: oci.PlatformName(&doc.Platform), OSVersion: l.limit(doc.OSVersion, maxNameSize),
		User: l.limit(doc.Config.User, maxNameSize), WorkingDir: l.limit(doc.Config.WorkingDir, maxNameSize),
		Entrypoint: l.limitList(doc.Config.Entrypoint), Command: l.limitList(doc.Config.Cmd),
		Ports: l.limitList(slices.Sorted(maps.Keys(doc.Config.ExposedPorts))), Env: l.limitList(doc.Config.Env),
		Labels: l.limitMap(doc.Config.Labels),
	}}
	for _, step := range doc.History[:min(len(doc.History), maxBuildSteps)] {
		c.history = append(c.history, buildStep{CreatedBy: l.limit(step.command(), maxTextSize), EmptyLayer: step.EmptyLayer})
	}
	c.isTruncated = l.isTruncated || len(doc.History) > maxBuildSteps
	return c, nil
}

// command returns the step as its Dockerfile had it, without the markers that builders add.
func (s buildStep) command() string {
	text := strings.TrimSuffix(s.CreatedBy, " # buildkit")
	if rest, ok := strings.CutPrefix(text, "/bin/sh -c #(nop)"); ok {
		text = rest
	}
	if text == "" {
		text = s.Comment
	}
	return strings.Clone(strings.TrimSpace(text)) // a substring would keep all of CreatedBy in the cache
}

// parseTime returns the zero time for text that is no RFC 3339 time, or that JSON cannot encode in UTC.
func parseTime(text string) time.Time {
	t, err := time.Parse(time.RFC3339, text)
	t = t.UTC()
	if err != nil || t.Year() < 1 || t.Year() > 9999 {
		return time.Time{}
	}
	return t
}

// pairHistoryWithLayers pairs the steps of a history with the layers that they made. If the numbers differ, as
// after a squash or with a builder that appends layers without a history, no pair is certain: the
// steps are then listed first, and the layers after them.
func pairHistoryWithLayers(history []buildStep, layers []descriptor) (steps []admin.ImageLayer) {
	made := 0
	for _, step := range history {
		if !step.EmptyLayer {
			made++
		}
	}
	isPaired := made == len(layers)
	for _, step := range history {
		one := admin.ImageLayer{Command: step.CreatedBy}
		if isPaired && !step.EmptyLayer {
			one.Digest, one.Size, layers = layers[0].Digest, layers[0].size(), layers[1:]
		}
		if one != (admin.ImageLayer{}) {
			steps = append(steps, one)
		}
	}
	for _, layer := range layers[:min(len(layers), maxBuildSteps)] {
		steps = append(steps, admin.ImageLayer{Digest: layer.Digest, Size: layer.size()})
	}
	return steps
}
