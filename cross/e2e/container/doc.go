// Package container has the Dockerfile of a gateway, and tests its image for each platform with buildah. The tests
// need root and qemu-user-static. They need no registry, so they don't run the Dockerfile's stage that compiles.
package container
