import hashlib
import time

from django.core.management.base import BaseCommand

from files.models import Document


class Command(BaseCommand):
    help = "Computes the checksums of new documents. It may be stopped at any time, and may run twice."

    def handle(self, *args, **options):
        while True:
            for document in Document.objects.filter(sha256=""):
                with document.file.open() as file:
                    document.sha256 = hashlib.file_digest(file, "sha256").hexdigest()
                document.save(update_fields=["sha256"])
                self.stdout.write(f"checked {document.file.name}")
            time.sleep(2)
