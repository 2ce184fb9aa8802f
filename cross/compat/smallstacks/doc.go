// Package smallstacks connects to an SD card with the libraries that microcontrollers use: mbedTLS, BearSSL and wolfSSL
// for TLS, and lwIP's resolver for the site's name. avahi stands for the resolver of a computer.
//
// The libraries are real, and the programs around them stand in for firmware. They are Debian's builds, with more
// algorithms and memory than a device has, except where programs/bearssl.c limits them. The card is made by the real
// command, but has an empty package, and its gateway runs from its files without a boot.
//
// The tests need root, a compiler for C23, and the "verify" build tag. `make verify CHECKS=small-stacks` installs the
// libraries, and downloads lwIP's source to build/lwip, because Debian's build lacks the resolver.
package smallstacks
