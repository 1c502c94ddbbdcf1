from django.db import models


class Document(models.Model):
    file = models.FileField()
    sha256 = models.CharField(max_length=64, blank=True)  # empty until the worker has read the file
