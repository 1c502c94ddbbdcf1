from django.contrib.auth.decorators import login_required
from django.contrib.auth.views import LoginView
from django.forms import modelform_factory
from django.http import FileResponse, HttpResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import path

from .models import Document

DocumentForm = modelform_factory(Document, fields=["file"])


@login_required
def index(request):
    form = DocumentForm(request.POST or None, request.FILES or None)
    if form.is_valid():
        form.save()
        return redirect("/")
    return render(request, "page.html", {"form": form, "documents": Document.objects.order_by("-id")})


@login_required
def download(request, pk):
    return FileResponse(get_object_or_404(Document, pk=pk).file, as_attachment=True)


urlpatterns = [
    path("", index),
    path("documents/<int:pk>", download),
    path("login", LoginView.as_view(template_name="page.html")),
    path("up", lambda request: HttpResponse("ok")),
]
