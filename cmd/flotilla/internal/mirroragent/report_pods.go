package mirroragent

import (
	"cmp"
	"runtime"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
)

// splitPodImages returns, with repetitions, the images of the pods that have not finished, and those of the finished pods of
// Jobs. A short job may never be seen while it runs.
func splitPodImages(pods []kubeapi.Pod) (unfinished, ofFinishedJobs []admin.RunningImage) {
	for _, p := range pods {
		if p.Status.Phase != "Succeeded" && p.Status.Phase != "Failed" {
			unfinished = append(unfinished, listPodImages(p)...)
		} else if slices.ContainsFunc(p.Metadata.OwnerReferences, func(owner struct{ Kind string }) bool { return owner.Kind == "Job" }) {
			ofFinishedJobs = append(ofFinishedJobs, listPodImages(p)...)
		}
	}
	return unfinished, ofFinishedJobs
}

func listPodImages(p kubeapi.Pod) (images []admin.RunningImage) {
	statuses := map[string]kubeapi.ContainerStatus{}
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses, p.Status.EphemeralContainerStatuses) {
		statuses[s.Name] = s
	}
	for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers, p.Spec.EphemeralContainers) {
		images = append(images, withRunningDigest(admin.RunningImage{Name: c.Image}, statuses[c.Name].ImageID))
	}
	for _, v := range p.Spec.Volumes {
		if v.Image.Reference != "" {
			images = append(images, admin.RunningImage{Name: v.Image.Reference})
		}
	}
	return images
}

// withRunningDigest adds the digest in imageID, if that names a manifest. The ID of an imported image is the digest of its
// config. A runtime that has one image under two names may give the other, whose manifest can differ.
func withRunningDigest(image admin.RunningImage, imageID string) admin.RunningImage {
	host, name, err := image.ParseName()
	idHost, id, idErr := admin.RunningImage{Name: strings.TrimPrefix(imageID, "docker-pullable://")}.ParseName()
	switch {
	case cmp.Or(err, idErr) != nil:
	case host == idHost && name.Repo == id.Repo:
		image.Digest = id.Digest
	default:
		image.AliasDigest = id.Digest
	}
	return image
}

// mergeImages returns each image of the groups once, as a report has it. It sorts each group, and keeps the order of the groups.
func mergeImages(groups ...[]admin.RunningImage) (merged []admin.RunningImage) {
	compare := func(a, b admin.RunningImage) int {
		byDigest := cmp.Or(cmp.Compare(a.Digest, b.Digest), cmp.Compare(a.AliasDigest, b.AliasDigest))
		return cmp.Or(cmp.Compare(a.Name, b.Name), byDigest, cmp.Compare(a.Platform, b.Platform))
	}
	isMerged := map[admin.RunningImage]bool{}
	for _, group := range groups {
		for _, image := range slices.SortedFunc(slices.Values(group), compare) {
			image.Name = admin.Truncate(image.Name, maxImageNameSize)
			image.Platform = cmp.Or(image.Platform, runtime.GOOS+"/"+runtime.GOARCH)
			if !isMerged[image] {
				isMerged[image] = true
				merged = append(merged, image)
			}
		}
	}
	return merged
}
