package api

// BasicMirror lets a fake implement only some methods of fullMirror.
type BasicMirror = basicMirror

// FullFleet lets a fake have the methods beyond Fleet.
type FullFleet = fullFleet
