"""Adapts the libraries with which transformers reads and writes models and tokenizers."""

import tempfile
from typing import Any

from millpond._intercept.local_copies import download, reading_copies, writing_copy
from millpond._intercept.redirect import redirected, replace_everywhere, url_of
from millpond._state_dir import shared_state_dir
from millpond._urls import AnyPath


def adapt_safetensors(safetensors: Any) -> None:
    original = safetensors.safe_open
    # The library maps its file, so the copy can be removed at once.
    open_copy = reading_copies(original, {0: "filename"})

    class Either(type):
        def __call__(cls, filename: Any, framework: str, *given: Any, **named: Any) -> Any:
            if (url := url_of(filename)) is None or framework not in ("pt", "torch", "pytorch"):
                return open_copy(filename, framework, *given, **named)
            from millpond.torch._safetensors_open import SafeOpen

            return SafeOpen(url, *given, **named)

        def __instancecheck__(cls, instance: object) -> bool:
            return isinstance(instance, original)

    # A class like the original, since programs name it in annotations.
    safe_open = Either("safe_open", (), {"__doc__": original.__doc__, "__module__": "safetensors"})
    serialize_file = safetensors.serialize_file
    replace_everywhere({original: safe_open, serialize_file: writing_copy(serialize_file, 1, "filename")})


def adapt_safetensors_torch(module: Any) -> None:
    def save_file(tensors: Any, filename: AnyPath, metadata: Any = None) -> None:
        from millpond.torch import save_safetensors

        save_safetensors(tensors, filename, metadata)

    def load_file(filename: AnyPath, device: Any = "cpu", **_: object) -> Any:
        from millpond.torch import load_safetensors

        return load_safetensors(filename, device)

    replace_everywhere(
        {
            module.save_file: redirected(module.save_file, save_file, {1: "filename"}),
            module.load_file: redirected(module.load_file, load_file, {0: "filename"}),
        }
    )


def adapt_tokenizers(tokenizers: Any) -> None:
    tokenizer, models = tokenizers.Tokenizer, tokenizers.models
    tokenizer.from_file = staticmethod(reading_copies(tokenizer.from_file, {0: "path"}))
    tokenizer.save = writing_copy(tokenizer.save, 1, "path")
    tokenizer.train = reading_copies(tokenizer.train, {1: "files"})
    models.Model.save = writing_copy(models.Model.save, 1, "folder", is_directory=True)


def adapt_pretrained_tokenizers(module: Any) -> None:
    base = module.PreTrainedTokenizerBase
    original = base._from_pretrained.__func__

    def _from_pretrained(cls: type, files: dict[str, Any], *given: Any, **named: Any) -> Any:
        # Vocabularies go to many compiled libraries. `save_pretrained` copies them again, so they have to stay.
        wanted = [key for key in cls.vocab_files_names if key != "tokenizer_file"]  # type: ignore[attr-defined]
        if urls := {key: files[key] for key in wanted if url_of(files.get(key))}:
            directory = tempfile.mkdtemp(dir=shared_state_dir())
            files = files | {key: download(url, directory) for key, url in urls.items()}
        return original(cls, files, *given, **named)

    base._from_pretrained = classmethod(_from_pretrained)
