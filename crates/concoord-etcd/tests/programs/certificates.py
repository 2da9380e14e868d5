"""A certificate authority for tests."""

import ssl

from servers import run


class Authority:
    def __init__(self, folder):
        self.folder = folder
        self.file, self.key = self.create("authority")

    def issue(self, name):
        """Return the certificate and the key of a client, or of a server on loopback."""
        return self.create(
            *(name, "-CA", self.file, "-CAkey", self.key),
            *("-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1"),
            *("-addext", "extendedKeyUsage=serverAuth,clientAuth"),
        )

    def client(self, name):
        context = ssl.create_default_context(cafile=self.file)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.load_cert_chain(*self.issue(name))
        return context

    def create(self, name, *options):
        certificate, key = self.folder / f"{name}.crt", self.folder / f"{name}.key"
        run(
            *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
            *("-noenc", "-subj", f"/CN={name}", "-out", certificate, "-keyout", key, *options),
        )
        return certificate, key
