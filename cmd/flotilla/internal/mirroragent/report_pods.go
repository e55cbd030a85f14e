package mirroragent

import (
	"cmp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
)

// minReadyTime is how long a container must have been ready, because one that crashes is briefly ready after each start.
const minReadyTime = 30 * time.Second

// listImagesOfPods returns the images of pods, with repetitions.
func listImagesOfPods(pods []kubeapi.Pod) (images []admin.RunningImage) {
	for _, p := range pods {
		images = append(images, listPodImages(p)...)
	}
	return images
}

// findPhase returns admin.RunningImage.Phase. The template of a CronJob has no status.
func findPhase(p kubeapi.Pod) string {
	switch p.Status.Phase {
	case "":
		return admin.PodTemplate
	case "Succeeded", "Failed":
		return admin.PodEnded
	}
	return ""
}

func belongsToJob(p kubeapi.Pod) bool {
	return slices.ContainsFunc(p.Metadata.OwnerReferences, func(owner struct{ Kind string }) bool { return owner.Kind == "Job" })
}

// isMeantToStayReady reports whether the readiness of container c says anything about a release.
func isMeantToStayReady(p kubeapi.Pod, c kubeapi.Container) bool {
	if findPhase(p) != "" || belongsToJob(p) || !p.Metadata.DeletionTimestamp.IsZero() {
		return false
	}
	return c.RestartPolicy == "Always" || slices.Contains(p.Spec.Containers, c)
}

// findReadyTime returns when a container will have been ready for minReadyTime. isReady is false if it is not ready now.
func findReadyTime(p kubeapi.Pod, s kubeapi.ContainerStatus) (at time.Time, isReady bool) {
	since := s.State.Running.StartedAt
	if !s.Ready || since.IsZero() {
		return time.Time{}, false
	}

	// If the kubelet dies, the containers keep their last status, and only the pod's condition changes.
	for _, condition := range p.Status.Conditions {
		switch {
		case condition.Type != "Ready":
		case condition.Status != "True":
			return time.Time{}, false
		case condition.LastTransitionTime.After(since):
			since = condition.LastTransitionTime
		}
	}
	return since.Add(minReadyTime), true
}

func judgeContainer(p kubeapi.Pod, s kubeapi.ContainerStatus) string {
	if at, isReady := findReadyTime(p, s); isReady && !time.Now().Before(at) {
		return admin.ContainerReady
	}
	return admin.ContainerUnready
}

// findNextReadyTime returns the first time at which a further container counts as ready, or zero.
func findNextReadyTime(pods []kubeapi.Pod) (next time.Time) {
	for _, p := range pods {
		for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
			at, _ := findReadyTime(p, s)
			if at.After(time.Now()) && (next.IsZero() || at.Before(next)) {
				next = at
			}
		}
	}
	return next
}

func listPodImages(p kubeapi.Pod) (images []admin.RunningImage) {
	statuses := map[string]kubeapi.ContainerStatus{}
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses, p.Status.EphemeralContainerStatuses) {
		statuses[s.Name] = s
	}
	for _, c := range slices.Concat(p.Spec.InitContainers, p.Spec.Containers, p.Spec.EphemeralContainers) {
		image := withRunningDigest(admin.RunningImage{Name: c.Image}, statuses[c.Name].ImageID)
		image.NeverPulls = c.ImagePullPolicy == "Never"
		if isMeantToStayReady(p, c) {
			image.State = judgeContainer(p, statuses[c.Name])
		}
		images = append(images, image)
	}
	for _, v := range p.Spec.Volumes {
		if v.Image.Reference != "" {
			images = append(images, admin.RunningImage{Name: v.Image.Reference})
		}
	}

	for i := range images {
		images[i].Phase = findPhase(p)
		if p.Metadata.Name != "" {
			images[i].Pod = p.Metadata.Namespace + "/" + p.Metadata.Name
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
	case cmp.Or(err, idErr) != nil, id.Digest == "":
	case host == idHost && name.Repo == id.Repo:
		image.Digest = id.Digest
	default:
		image.AliasDigest = id.Digest
		image.AliasName = idHost + "/" + id.Repo
	}
	return image
}

// mergeImages returns each image of the groups once, with the pod that says most about it. It sorts each group, and keeps the
// order of the groups.
func mergeImages(groups ...[]admin.RunningImage) (merged []admin.RunningImage) {
	positions := map[admin.RunningImage]int{} // in merged, by the image without its pod
	for _, group := range groups {
		for _, image := range slices.SortedFunc(slices.Values(group), compareImages) {
			image = limitImageSize(image)
			image.Platform = cmp.Or(image.Platform, runtime.GOOS+"/"+runtime.GOARCH)
			key := admin.RunningImage{Name: image.Name, Digest: image.Digest, AliasDigest: image.AliasDigest, Platform: image.Platform}
			if _, isMerged := positions[key]; !isMerged {
				positions[key] = len(merged)
				merged = append(merged, image)
			}

			first := &merged[positions[key]]
			neverPulls := first.NeverPulls && image.NeverPulls
			if rankPod(image) > rankPod(*first) {
				*first = image
			}
			first.NeverPulls = neverPulls
		}
	}
	return merged
}

func compareImages(a, b admin.RunningImage) int {
	byDigest := cmp.Or(cmp.Compare(a.Digest, b.Digest), cmp.Compare(a.AliasDigest, b.AliasDigest))
	return cmp.Or(cmp.Compare(a.Name, b.Name), byDigest, cmp.Compare(a.Platform, b.Platform), cmp.Compare(a.Pod, b.Pod))
}

// rankPod is highest for the worst state, and lowest for a pod that has ended.
func rankPod(image admin.RunningImage) int {
	if image.Phase == admin.PodEnded {
		return -1
	}
	return slices.Index([]string{"", admin.ContainerReady, admin.ContainerUnready}, image.State)
}

// limitImageSize gives up the names that only explain an image before it cuts the image's own.
func limitImageSize(image admin.RunningImage) admin.RunningImage {
	if len(image.Name)+len(image.Pod)+len(image.AliasName) > maxImageNamesSize {
		image.Pod = ""
		image.AliasName = ""
	}
	image.Name = admin.Truncate(image.Name, maxImageNamesSize)
	return image
}
