package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"time"
)

const (
	authorityFile   = "ca.pem"
	certificateFile = "peer.pem"
	keyFile         = "peer.key"
	// Long enough to start a cluster on a busy machine.
	certificateLifetime = 20 * time.Second
)

// writeCertificate issues one certificate for all members, and returns when it expires.
func writeCertificate() time.Time {
	now := time.Now()
	authority := &x509.Certificate{
		Subject: pkix.Name{CommonName: "authority"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	peer := &x509.Certificate{
		Subject: pkix.Name{CommonName: "peer"}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(certificateLifetime),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for number := 1; number <= members; number++ {
		peer.IPAddresses = append(peer.IPAddresses, address(number).AsSlice())
	}
	authorityKey, peerKey := newKey(), newKey()
	bytes, err := x509.CreateCertificate(rand.Reader, authority, authority, authorityKey.Public(), authorityKey)
	check(err, "create the certificate authority")
	writePEM(authorityFile, "CERTIFICATE", bytes)
	bytes, err = x509.CreateCertificate(rand.Reader, peer, authority, peerKey.Public(), authorityKey)
	check(err, "create the peer certificate")
	writePEM(certificateFile, "CERTIFICATE", bytes)
	bytes, err = x509.MarshalPKCS8PrivateKey(peerKey)
	check(err, "encode the peer key")
	writePEM(keyFile, "PRIVATE KEY", bytes)
	return peer.NotAfter
}

func newKey() *ecdsa.PrivateKey {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(err, "generate a key")
	return key
}

func writePEM(file, kind string, bytes []byte) {
	check(os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: bytes}), 0o600), "write "+file)
}

func showsExpiredCertificate(number int) bool {
	dialer := &net.Dialer{Timeout: 2 * time.Second}
	// Go checks the dates before it looks for the authority.
	connection, err := tls.DialWithDialer(dialer, "tcp", fmt.Sprint(address(number), ":", peerPort), &tls.Config{RootCAs: x509.NewCertPool()})
	if err == nil {
		connection.Close()
	}
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	return isInvalid && invalid.Reason == x509.Expired
}
