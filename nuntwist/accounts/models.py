"""The one table that this program adds to those of Django and django-allauth."""

from django.conf import settings
from django.db import models


class Identity(models.Model):
    """A user id that belongs or has belonged to an account, so that no guest may use it.

    The primary key lets only one account take a guest's id. The row outlives its account, so a
    copy of the guest's cookie does not become valid again after a deletion.
    """

    id = models.CharField(primary_key=True, max_length=128)
    user = models.OneToOneField(settings.AUTH_USER_MODEL, null=True, on_delete=models.SET_NULL)
