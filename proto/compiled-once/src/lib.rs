//! The attribute [`macro@compiled_once`]. Other packages get it from `millpond-proto`.

use proc_macro::TokenStream;
use quote::{ToTokens, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{ItemFn, Lifetime, ReceiverKind, ReturnType, parse_macro_input, parse_quote};

/// Makes an `async fn` return its future in a box, so that its body is compiled once.
///
/// The compiler copies the body of a plain `async fn`, with all that it awaits, into each package and each code
/// generation unit that awaits it. A box ends that, at the price of one allocation for each call. The future must be
/// `Send`, and the function can have neither type parameters nor named lifetimes.
///
/// ```
/// #[millpond_compiled_once::compiled_once]
/// async fn longer(one: &str, other: &str) -> &str {
///     if one.len() < other.len() { other } else { one }
/// }
///
/// let mut future = longer("mill", "millpond");
/// let mut context = std::task::Context::from_waker(std::task::Waker::noop());
/// assert_eq!(future.as_mut().poll(&mut context), "millpond".into());
/// ```
#[proc_macro_attribute]
pub fn compiled_once(_: TokenStream, function: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(function as ItemFn);
    let signature = &mut function.sig;
    BorrowForFuture.visit_signature_mut(signature);
    signature.asyncness = None;
    signature.generics = parse_quote!(<'future>);
    if signature.receiver().is_some() {
        signature.generics.where_clause = Some(parse_quote!(where Self: 'future));
    }
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    signature.output =
        parse_quote!(-> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + 'future>>);
    let body = &function.block;
    function.block.stmts = parse_quote!(Box::pin(async move #body));
    function.into_token_stream().into()
}

/// Gives each borrow without a named lifetime the lifetime `'future`.
struct BorrowForFuture;

impl VisitMut for BorrowForFuture {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('future);
        }
    }

    fn visit_receiver_kind_mut(&mut self, receiver: &mut ReceiverKind) {
        if let ReceiverKind::Reference(_, lifetime, _) = receiver {
            lifetime.get_or_insert_with(|| parse_quote!('future));
        }
        visit_mut::visit_receiver_kind_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference
            .lifetime
            .get_or_insert_with(|| parse_quote!('future));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    // The arguments of a closure are borrowed only for its call.
    fn visit_parenthesized_generic_arguments_mut(
        &mut self,
        _: &mut syn::ParenthesizedGenericArguments,
    ) {
    }
}
