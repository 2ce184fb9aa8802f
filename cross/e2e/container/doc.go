// Package container contains the gateway's Dockerfile and tests the image for each platform with buildah. The
// tests need root and qemu-user-static. To avoid needing a registry, they skip the Dockerfile's build stage.
package container
